//! Products of a decoding pass: few rows, and more weights than the caches hold.

use std::fmt::{self, Display};
use std::sync::Arc;

use candle_core::quantized::{GgmlDType, QTensor};
use divan::Bencher;
use fleetune_compute::ops::{Backend, BatchedLinear, F32Cpu};
use fleetune_compute::quant::{Bf16, GgufBlocks, QuantizedMatrix, QuantizedStorage, Weight};
use fleetune_compute::tensor::slices::view;

use crate::score::{Work, time};
use crate::{HIDDEN, INTERMEDIATE, random};

/// Number of down projections, which then have about as many weights as the whole model.
const LAYERS: usize = 150;
const WEIGHTS: usize = LAYERS * HIDDEN * INTERMEDIATE;

/// A format of weights and a number of rows.
struct Pass(GgmlDType, usize);

impl Display for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {} rows", self.0, self.1)
    }
}

fn passes() -> impl Iterator<Item = Pass> {
    let kinds = [GgmlDType::Q4K, GgmlDType::Q8_0, GgmlDType::BF16];
    kinds.into_iter().flat_map(|kind| [1, 8, 128].map(|rows| Pass(kind, rows)))
}

fn weight(kind: GgmlDType) -> Weight {
    let values = random(&[HIDDEN, INTERMEDIATE]);
    let storage: Arc<dyn QuantizedStorage> = if kind == GgmlDType::BF16 {
        Arc::new(Bf16::encode(&view(&values).expect("f32")))
    } else {
        let blocks = QTensor::quantize(values.on_cpu().expect("on the CPU"), kind).expect("blocks");
        let bytes = blocks.data().expect("bytes");
        Arc::new(GgufBlocks::from_bytes(kind, &bytes, HIDDEN, INTERMEDIATE).expect("whole rows"))
    };
    let weight = Weight::Quantized(QuantizedMatrix::new(storage, INTERMEDIATE));
    F32Cpu.decoding().repack(weight).expect("memory for a weight")
}

#[divan::bench(args = passes())]
fn linears(bencher: Bencher<'_, '_>, pass: &Pass) {
    let Pass(kind, rows) = *pass;
    let weights: Vec<Weight> = (0..LAYERS).map(|_| weight(kind)).collect();
    let x = random(&[rows, INTERMEDIATE]);
    let work = match rows {
        ..=8 => Work::Read(WEIGHTS / kind.block_size() * kind.type_size()),
        _ => Work::Flops(2 * rows * WEIGHTS),
    };
    time(bencher, "decoding", pass, work, || {
        for weight in &weights {
            let layer = BatchedLinear { weight, bias: None, adapters: Vec::new() };
            F32Cpu.decoding().linears(&x, &[layer]).expect("a product");
        }
    });
}
