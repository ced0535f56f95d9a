//! The functions of [`Pointwise`] and their derivatives.

use super::exp::exp;
use super::gated::{gelu, gelu_with_derivative};
use crate::Result;
use crate::ops::Pointwise;
use crate::tensor::Tensor;
use crate::tensor::element::{Element, dispatch_dtype};
use crate::tensor::parallel::{chunks, rows_per_task, zip_chunks};
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{allocate_with, tensor, view_as};

/// 1 / √(2π).
const DENSITY_AT_ZERO: f32 = 0.398_942_3;

/// Returns the normal distribution and its density at `x`. The tail is formula 7.1.26 of Abramowitz
/// and Stegun, whose error in `erf` is at most 1.5 · 10⁻⁷.
#[inline(always)]
fn normal(x: f32) -> (f32, f32) {
    let t = 1.0 / (1.0 + 0.327_591_1 * std::f32::consts::FRAC_1_SQRT_2 * x.abs());
    let poly = 1.061_405_4;
    let poly = poly * t - 1.453_152_1;
    let poly = poly * t + 1.421_413_8;
    let poly = poly * t - 0.284_496_72;
    let poly = poly * t + 0.254_829_6;
    let bell = exp(-0.5 * x * x);
    let tail = 0.5 * poly * t * bell;
    (if x < 0.0 { tail } else { 1.0 - tail }, DENSITY_AT_ZERO * bell)
}

simd_dispatch! {
    /// Fills `y` with `f` of the first elements of `x`.
    pub(crate) fn apply[N: Element](f: Pointwise, y: &mut [N], x: &[N]) {
        let pairs = y.iter_mut().zip(x);
        match f {
            Pointwise::GeluTanh => {
                for (y, x) in pairs {
                    *y = N::downcast(gelu(x.upcast()));
                }
            }
            Pointwise::Gelu => {
                for (y, x) in pairs {
                    *y = N::downcast(x.upcast() * normal(x.upcast()).0);
                }
            }
            Pointwise::Clamp { min, max } => {
                for (y, x) in pairs {
                    let raised = if x.upcast() < min { min } else { x.upcast() };
                    *y = N::downcast(if raised > max { max } else { raised });
                }
            }
        }
    }
}

simd_dispatch! {
    fn apply_derivative[X: Element, D: Element](f: Pointwise, dx: &mut [D], x: &[X], dy: &[D]) {
        let triples = dx.iter_mut().zip(x).zip(dy);
        match f {
            Pointwise::GeluTanh => {
                for ((dx, x), dy) in triples {
                    *dx = D::downcast(dy.upcast() * gelu_with_derivative(x.upcast()).1);
                }
            }
            Pointwise::Gelu => {
                for ((dx, x), dy) in triples {
                    let (below, density) = normal(x.upcast());
                    *dx = D::downcast(dy.upcast() * (below + x.upcast() * density));
                }
            }
            Pointwise::Clamp { min, max } => {
                for ((dx, x), dy) in triples {
                    let passed = *dy;
                    *dx = if (min..=max).contains(&x.upcast()) { passed } else { D::default() };
                }
            }
        }
    }
}

fn forward_as<N: Element>(f: Pointwise, x: &Tensor) -> Result<Tensor> {
    let elements = view_as::<N>(x)?;
    let elements: &[N] = &elements;
    let write = |y: &mut [N]| zip_chunks(y, elements, |y, x| apply(f, y, x));
    let (y, ()) = allocate_with(elements.len(), write);
    tensor(y, x.dims())
}

fn backward_as<X: Element, D: Element>(f: Pointwise, x: &Tensor, dy: &Tensor) -> Result<Tensor> {
    let elements = view_as::<X>(x)?;
    let dy = view_as::<D>(dy)?;
    let task = rows_per_task(1);
    let (elements, dy) = (&*elements, &*dy);
    let write = |dx: &mut [D]| {
        chunks(dx, task, 1, &|index, dx| {
            apply_derivative(f, dx, &elements[index * task..], &dy[index * task..]);
        });
    };
    let (dx, ()) = allocate_with(elements.len(), write);
    tensor(dx, x.dims())
}

/// Returns `f(x)` in the dtype of `x`.
pub(crate) fn forward(f: Pointwise, x: &Tensor) -> Result<Tensor> {
    dispatch_dtype!(x, N => forward_as::<N>(f, x))
}

/// Returns `dy · f′(x)` in the dtype of `dy`, which has the shape of `x`.
pub(crate) fn backward(f: Pointwise, x: &Tensor, dy: &Tensor) -> Result<Tensor> {
    dispatch_dtype!(x, X => dispatch_dtype!(dy, D => backward_as::<X, D>(f, x, dy)))
}
