//! The functions of [`Gate`] and their products with values.

use fleetune_basics::Gate;

use super::gated::{sigmoid, silu_with_derivative};
use crate::ops::reduce::dot;
use crate::tensor::element::Element;
use crate::tensor::simd::simd_dispatch;

/// Smallest number under the root of [`Gate::SigmoidOfRoot`].
const ROOT_FLOOR: f32 = 1e-6;

#[inline(always)]
fn sigmoid_with_derivative(g: f32) -> (f32, f32) {
    let sigma = sigmoid(g);
    (sigma, sigma * (1.0 - sigma))
}

#[inline(always)]
fn squared_relu(g: f32) -> (f32, f32) {
    let positive = if g < 0.0 { 0.0 } else { g };
    (positive * positive, 2.0 * positive)
}

#[inline(always)]
fn sigmoid_of_root(g: f32) -> (f32, f32) {
    let small = g.abs() < ROOT_FLOOR;
    let root = if small { ROOT_FLOOR } else { g.abs() }.sqrt();
    let (value, outer) = sigmoid_with_derivative(if g == 0.0 { 0.0 } else { root.copysign(g) });
    (value, if small { 0.0 } else { outer / (2.0 * root) })
}

#[inline(always)]
fn clamped_swish(g: f32, alpha: f32, limit: f32) -> (f32, f32) {
    let bounded = if g > limit { limit } else { g };
    let (sigma, slope) = sigmoid_with_derivative(alpha * bounded);
    (bounded * sigma, if g > limit { 0.0 } else { sigma + bounded * alpha * slope })
}

simd_dispatch! {
    /// Replaces each of `gates` by `f` of it, and writes the derivatives.
    pub(crate) fn activate(f: Gate, gates: &mut [f32], derivatives: &mut [f32]) {
        let pairs = gates.iter_mut().zip(derivatives);
        // A closure would be compiled without the wide registers.
        macro_rules! each {
            ($g:ident => $both:expr) => {
                for (gate, derivative) in pairs {
                    let $g = *gate;
                    (*gate, *derivative) = $both;
                }
            };
        }
        match f {
            Gate::Identity => each!(g => (g, 1.0)),
            Gate::Sigmoid => each!(g => sigmoid_with_derivative(g)),
            Gate::Silu => each!(g => silu_with_derivative(g)),
            Gate::SquaredRelu => each!(g => squared_relu(g)),
            Gate::SigmoidOfRoot => each!(g => sigmoid_of_root(g)),
            Gate::ClampedSwiglu { alpha, limit } => {
                let (alpha, limit) = (alpha as f32, limit as f32);
                each!(g => clamped_swish(g, alpha, limit));
            }
        }
    }
}

/// The change of the values before the product: clamped to `±limit`, plus `shift`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clamp {
    pub(crate) limit: f32,
    pub(crate) shift: f32,
}

impl Clamp {
    pub(crate) fn of(f: Gate) -> Self {
        match f {
            Gate::ClampedSwiglu { limit, .. } => Self { limit: limit as f32, shift: 1.0 },
            _ => Self { limit: f32::INFINITY, shift: 0.0 },
        }
    }

    #[inline(always)]
    fn cuts(self, x: f32) -> bool {
        x.abs() > self.limit
    }

    #[inline(always)]
    fn apply(self, x: f32) -> f32 {
        (if self.cuts(x) { self.limit.copysign(x) } else { x }) + self.shift
    }
}

simd_dispatch! {
    /// Computes `y = factor · clamp(x)`; each factor serves `n` consecutive values.
    pub(crate) fn multiply[N: Element](y: &mut [N], factors: &[f32], x: &[N], n: usize, clamp: Clamp) {
        if n == 1 {
            for ((y, x), factor) in y.iter_mut().zip(x).zip(factors) {
                *y = N::downcast(factor * clamp.apply(x.upcast()));
            }
            return;
        }
        for ((y, x), factor) in y.chunks_exact_mut(n).zip(x.chunks_exact(n)).zip(factors) {
            for (y, x) in y.iter_mut().zip(x) {
                *y = N::downcast(factor * clamp.apply(x.upcast()));
            }
        }
    }
}

simd_dispatch! {
    /// Computes the gradients of [`multiply`]; that of each factor replaces it.
    pub(crate) fn multiply_backward[N: Element](
        dx: &mut [N],
        factors: &mut [f32],
        x: &[N],
        dy: &[N],
        n: usize,
        clamp: Clamp,
    ) {
        if n == 1 {
            for (((dx, x), dy), factor) in dx.iter_mut().zip(x).zip(dy).zip(factors) {
                let (x, dy) = (x.upcast(), dy.upcast());
                *dx = N::downcast(if clamp.cuts(x) { 0.0 } else { dy * *factor });
                *factor = dy * clamp.apply(x);
            }
            return;
        }
        let parts = dx.chunks_exact_mut(n).zip(x.chunks_exact(n)).zip(dy.chunks_exact(n));
        for (((dx, x), dy), factor) in parts.zip(factors) {
            for ((dx, x), dy) in dx.iter_mut().zip(x).zip(dy) {
                *dx = N::downcast(if clamp.cuts(x.upcast()) { 0.0 } else { dy.upcast() * *factor });
            }
            *factor = if clamp.shift == 0.0 {
                dot(dy, x)
            } else {
                dy.iter().zip(x).map(|(dy, x)| dy.upcast() * clamp.apply(x.upcast())).sum()
            };
        }
    }
}
