//! Optimizers that update every element independently: the rule for one element and its application
//! to a tensor.

use rayon::prelude::*;

use super::adamw::AdamW;
use super::lion::Lion;
use super::moment::{Moment, MomentChunk};
use super::rounding::Rounding;
use super::sgd::Sgd;
use super::step::Rule;
use super::values::{BLOCK, Values};
use crate::tensor::Tensor;
use crate::tensor::simd::simd_dispatch;

/// Elements that one thread updates together: whole blocks.
const CHUNK: usize = 64 * BLOCK;

/// One tensor of an optimizer step on a GPU.
#[derive(Clone, Debug)]
pub struct TensorUpdate {
    pub rule: ElementRule,
    pub rounding: Rounding,
    /// f32 or bf16 of any shape.
    pub values: Tensor,
    /// f32 in the same shape.
    pub grads: Tensor,
    /// The arrays of each moment, see [`MomentFormat::tensors`](super::MomentFormat::tensors).
    pub moments: Vec<Vec<Tensor>>,
}

/// The rule of an optimizer that a GPU computes for a whole tensor.
#[derive(Clone, Copy, Debug)]
pub enum ElementRule {
    AdamW(AdamW),
    Lion(Lion),
    Sgd(Sgd),
}

impl ElementRule {
    /// Updates `values` and their `moments` on the CPU. `grads` and each moment have one element for
    /// each value.
    ///
    /// The function is not generic, so that dev builds optimise its loops with this crate.
    pub fn update(
        self,
        values: Values<'_>,
        grads: &[f32],
        moments: &mut [Moment],
        rounding: Rounding,
    ) {
        match self {
            Self::AdamW(rule) => update(rule, values, grads, moments, rounding),
            Self::Lion(rule) => update(rule, values, grads, moments, rounding),
            Self::Sgd(rule) if moments.is_empty() => {
                update::<0>(rule, values, grads, moments, rounding);
            }
            Self::Sgd(rule) => update::<1>(rule, values, grads, moments, rounding),
        }
    }

    /// Returns the kernel in `kernels/optimizer.cu` and its constants.
    pub(crate) fn kernel(&self) -> (&'static str, Vec<f32>) {
        match self {
            Self::AdamW(rule) => ("adamw", rule.constants().to_vec()),
            Self::Lion(rule) => ("lion", rule.constants().to_vec()),
            Self::Sgd(rule) => ("sgd", rule.constants().to_vec()),
        }
    }
}

simd_dispatch! {
    /// Updates one block.
    fn step[const N: usize, R: Rule<N>](
        rule: R,
        values: &mut [f32],
        grads: &[f32],
        moments: &mut [[f32; BLOCK]; N],
    ) {
        for (i, (value, grad)) in values.iter_mut().zip(grads).enumerate() {
            let (after, new) = rule.apply(*value, *grad, moments.each_ref().map(|m| m[i]));
            *value = after;
            for (moment, new) in moments.iter_mut().zip(new) {
                moment[i] = new;
            }
        }
    }
}

/// Applies `rule` to `values`. Moments in bf16 are rounded with a random source of their own,
/// derived from `rounding`. Blocks are independent, so the result does not depend on the number of
/// threads.
pub(crate) fn update<const N: usize>(
    rule: impl Rule<N>,
    values: Values<'_>,
    grads: &[f32],
    moments: &mut [Moment],
    rounding: Rounding,
) {
    assert_eq!(values.len(), grads.len());
    let moments: &mut [Moment; N] = moments.try_into().expect("as many moments as the rule has");
    let mut index = 0..;
    let mut runs = moments.each_mut().map(|moment| {
        let rounding = rounding.for_moment(index.next().unwrap_or_default());
        moment.chunks_mut(CHUNK, rounding).into_iter()
    });
    let runs: Vec<[MomentChunk<'_>; N]> = (0..values.len().div_ceil(CHUNK))
        .map(|_| runs.each_mut().map(|run| run.next().expect("moments as long as the values")))
        .collect();
    let parts = values.chunks(CHUNK).into_par_iter().zip(grads.par_chunks(CHUNK)).zip(runs);
    parts.for_each(|((mut values, grads), mut runs)| {
        for (block, grads) in grads.chunks(BLOCK).enumerate() {
            let mut elements = [[0.0; BLOCK]; N];
            for (elements, run) in elements.iter_mut().zip(&runs) {
                run.load(block, &mut elements[..grads.len()]);
            }
            values.update_block(block, grads.len(), |values| {
                step(rule, values, grads, &mut elements);
            });
            for (elements, run) in elements.iter().zip(&mut runs) {
                run.store(block, &elements[..grads.len()]);
            }
        }
    });
}
