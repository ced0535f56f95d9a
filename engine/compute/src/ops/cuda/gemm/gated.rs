//! The backward pass of a gated MLP's last layer and of its activation function, in one pass over gate and up.
//!
//! ```text
//!   dy ─ W + low rank ─▶ dx ─┬─ · up · act′(gate) ─▶ dgate        act(gate) · up ─▶ x, over up
//!                            └─ · act(gate) ───────▶ dup
//! ```
//!
//! With a weight in 4 bits, `dx` exists only in the product's shared memory. The twin, which has the same bits,
//! writes it to the memory of `dup`.

use fleetune_basics::Activation;

use super::super::elementwise::{activation_code, gated_backward};
use super::super::tiling::GemmLayout;
use super::super::{Cuda, require_tensor};
use super::four_bit::FourBitProduct;
use super::{Operand, Target, aligned, check};
use crate::Result;
use crate::gpu::{Arg, Bound, Check, SAMPLES, Site, spread};
use crate::ops::{Backend, F32Cpu};
use crate::quant::Weight;
use crate::tensor::slices::tensor;
use crate::tensor::{GpuTensor, near};

const KERNEL: &str = "gemm_nn_gated_four_bit";

impl Cuda {
    /// Implements [`Backend::gated_linear_dx`]: returns the gradients of `gate` and `up`, and overwrites `up`.
    pub(in super::super) fn multiply_gated(
        &self,
        activation: Activation,
        [gate, up]: [&GpuTensor; 2],
        (dy, weight): (&GpuTensor, &Weight),
        low: Option<(&GpuTensor, Operand<'_>)>,
    ) -> Result<[GpuTensor; 2]> {
        let dims = [dy.layout().shape().dims2()?.0, weight.dims()[1]];
        require_tensor(gate, &dims, &[self.activations])?;
        require_tensor(up, &dims, &[self.activations])?;
        let new = || self.new_tensor(&dims, self.activations);
        let dup = new()?;
        let to = Target::new(&dup, false);
        let twin = || {
            self.multiply_by_weight(GemmLayout::Nn, (dy, weight), low, to)?;
            let dgate = new()?;
            gated_backward(activation, [gate, up, &dup], [&dgate, &dup], Some(up))?;
            Ok([dgate, dup.clone()])
        };
        let product = FourBitProduct::plan(self, GemmLayout::Nn, (dy, weight), low, dims)?;
        let fits = self.gpu.allows(KERNEL) && aligned(gate) && aligned(up);
        let Some(product) = product.filter(|it| fits && it.tiling.parts == 1) else {
            return twin();
        };
        let run = || {
            // The spot check may have banned it.
            if !self.gpu.allows(KERNEL) {
                return twin();
            }
            let (dgate, code) = (new()?, Arg::U32(activation_code(activation)));
            product.launch(KERNEL, &[Arg::In(gate), Arg::InOut(up), Arg::Out(&dgate), code], to)?;
            Ok([dgate, dup.clone()])
        };
        let variant = (activation_code(activation), low.is_some());
        let site = Site::new("the gradient of a gated product", variant, &product.sizes);
        let Some(mut check) = self.gpu.spot_check(site) else { return run() };
        check.allow_twins_over(Some(up))?;
        let [rows, columns] = dims.map(|length| spread(length, SAMPLES));
        let cells = [&rows[..], &columns[..]];
        let mut dx = product.bounds(&check, cells)?;
        if let Some(low) = low {
            check::add(&mut dx, check::term(&check, GemmLayout::Nn, low, cells)?);
        }
        let expected = bounds(&check, activation, [gate, up], &dx, cells)?;
        check.run(run, |[dgate, dup]| {
            let mut results = [dgate, dup, up].into_iter().zip(&expected);
            results.try_for_each(|(result, expected)| check.compare_cells(result, cells, expected))
        })
    }
}

/// Returns the bounds of both gradients and of the activation in `rows` and `columns`, given those of `dx`.
fn bounds(
    check: &Check<'_>,
    activation: Activation,
    operands: [&GpuTensor; 2],
    dx: &[Bound],
    [rows, columns]: [&[usize]; 2],
) -> Result<[Vec<Bound>; 3]> {
    let dims = [rows.len(), columns.len()];
    let [gate, up] = operands.map(|it| tensor(check.cells(it, rows, columns)?, &dims));
    let (gate, up, ones) = (gate?, up?, tensor(vec![1.0; dx.len()], &dims)?);
    // Both gradients are linear in `dx`.
    let (of_gate, of_up) = F32Cpu.gated_backward(activation, &gate, &up, &ones)?;
    let times_dx = |factors: Vec<Bound>| factors.into_iter().zip(dx).map(|(a, b)| a * *b).collect();
    let x = F32Cpu.gated(activation, &gate, &up)?;
    Ok([times_dx(near(&[&of_gate])?), times_dx(near(&[&of_up])?), near(&[&x])?])
}
