//! A weight of integers that no block of ggml can hold, on its way to floats.

use fleetune_compute::quant::int4::CodeLayout;
use fleetune_compute::quant::{QuantizedStorage, check_range};

use crate::Result;
use crate::weights::unread::first_row;

/// A weight is `scale · (code − zero) / divisor`.
#[derive(Debug)]
pub(super) struct Unpacked {
    /// `[out, in]`.
    pub(super) codes: Vec<u8>,
    /// Order of `scales` and `zeros`.
    pub(super) layout: CodeLayout,
    pub(super) scales: Vec<f32>,
    pub(super) zeros: Vec<u8>,
    /// Group and divisor of each input.
    pub(super) inputs: Vec<(usize, f32)>,
}

impl QuantizedStorage for Unpacked {
    fn count(&self) -> usize {
        self.codes.len()
    }

    fn bytes(&self) -> usize {
        self.codes.len() + 4 * self.scales.len() + self.zeros.len() + size_of_val(&self.inputs[..])
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        check_range(self.count(), from, out.len())?;
        let width = self.inputs.len();
        let rows = self.count() / width;
        let groups = self.scales.len() / rows;
        let first = first_row(from, out.len(), width)?;
        let lines = out.chunks_mut(width).zip(self.codes[from..].chunks(width));
        for (row, (out, codes)) in (first..).zip(lines) {
            let of_group = |group| {
                let at = self.layout.place_of_scale([row, group], [rows, groups]);
                (self.scales[at], f32::from(self.zeros[at]))
            };
            let constants = Vec::from_iter((0..groups).map(of_group));
            for ((out, code), (group, divisor)) in out.iter_mut().zip(codes).zip(&self.inputs) {
                let (scale, zero) = constants[*group];
                *out = scale * (f32::from(*code) - zero) / divisor;
            }
        }
        Ok(())
    }
}
