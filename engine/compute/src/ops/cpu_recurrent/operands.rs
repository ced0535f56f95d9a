//! The values that a token gives to a head, named as in [`Heads`].

use super::rows::Rows;
use crate::ops::cpu_math::gated::sigmoid;
use crate::ops::recurrent::Heads;
use crate::ops::reduce::dot;
use crate::tensor::Element;

/// Added to the sum of squares in the norms of `q` and `k`.
const NORM_EPS: f32 = 1e-6;
/// Smaller decays count as 0. Their products would be subnormal numbers, which are very slow.
const DECAY_MIN: f32 = 1e-12;

/// Returns 0 in place of a negligible decay.
#[inline(always)]
pub(super) fn flushed(decay: f32) -> f32 {
    if decay.abs() < DECAY_MIN { 0.0 } else { decay }
}

/// The indices of `q`, `k` and `v` in [`Heads::columns`].
pub(super) const Q: usize = 0;
pub(super) const K: usize = 1;
pub(super) const V: usize = 2;

/// The scalars of one token and head.
#[derive(Clone, Copy)]
pub(super) struct Gate {
    /// `a = e^(rate · step)`.
    pub(super) decay: f32,
    pub(super) beta: f32,
    /// The softplus within its limits, and its derivative.
    pub(super) step: f32,
    pub(super) step_slope: f32,
}

/// The tensors of the delta rule or of a state space.
pub(super) struct Operands<'a, N> {
    pub(super) heads: Heads,
    inputs: &'a [Rows<'a, N>],
    /// `−exp(A_log)` of each head.
    pub(super) rates: Vec<f32>,
    step_bias: &'a [f32],
    /// `D` of each head of a state space.
    pub(super) skip: Option<&'a [f32]>,
}

impl<'a, N: Element> Operands<'a, N> {
    pub(super) fn new(heads: Heads, inputs: &'a [Rows<'a, N>], parameters: &[&'a [f32]]) -> Self {
        let rates = parameters[0].iter().map(|log| -log.exp()).collect();
        Self { heads, inputs, rates, step_bias: parameters[1], skip: parameters.get(2).copied() }
    }

    pub(super) fn gate(&self, row: usize, head: usize) -> Gate {
        let raw = self.inputs[1].at(row, head) + self.step_bias[head];
        let softplus = raw.max(0.0) + (-raw.abs()).exp().ln_1p();
        let step = softplus.clamp(self.heads.step_limits[0], self.heads.step_limits[1]);
        Gate {
            decay: flushed((self.rates[head] * step).exp()),
            beta: if self.heads.delta { sigmoid(self.inputs[2].at(row, head)) } else { step },
            step,
            step_slope: if step == softplus { sigmoid(raw) } else { 0.0 },
        }
    }

    /// Returns the length that the norm gives to [`Q`] or [`K`].
    fn length(&self, which: usize) -> f32 {
        if which == Q { (self.heads.key_dim as f32).sqrt().recip() } else { 1.0 }
    }

    /// Fills `to` with [`Q`], [`K`] or [`V`], and returns the factor that its norm applied.
    pub(super) fn read(&self, which: usize, row: usize, head: usize, to: &mut [f32]) -> f32 {
        self.inputs[0].read(row, self.heads.columns(head)[which], to);
        if !self.heads.delta || which == V {
            return 1.0;
        }
        let factor = self.length(which) / (dot(to, to) + NORM_EPS).sqrt();
        to.iter_mut().for_each(|x| *x *= factor);
        factor
    }

    /// Converts the gradient of the delta rule's [`Q`] or [`K`] into that before its norm, given the
    /// results of [`Self::read`].
    pub(super) fn norm_backward(&self, which: usize, normed: &[f32], factor: f32, d: &mut [f32]) {
        let along = dot(normed, d) / self.length(which).powi(2);
        d.iter_mut().zip(normed).for_each(|(d, x)| *d = factor * (*d - along * x));
    }
}
