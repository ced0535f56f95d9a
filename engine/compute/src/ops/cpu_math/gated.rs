//! Gated activations (arXiv 2002.05202): `act(gate) · up`, with SiLU for SwiGLU and GELU for GeGLU.

use crate::tensor::Tensor;
use fleetune_basics::Activation;
use rayon::prelude::*;

use super::exp::exp;
use super::tanh::tanh;
use crate::Result;
use crate::tensor::element::Element;
use crate::tensor::parallel;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{allocate_with, tensor, view_as};

#[inline(always)]
pub(crate) fn sigmoid(x: f32) -> f32 {
    1.0 / (1.0 + exp(-x))
}

#[inline(always)]
fn silu(x: f32) -> f32 {
    x * sigmoid(x)
}

/// Returns `silu(x)` and its derivative.
#[inline(always)]
pub(crate) fn silu_with_derivative(x: f32) -> (f32, f32) {
    let sigma = sigmoid(x);
    (x * sigma, sigma * (1.0 + x * (1.0 - sigma)))
}

/// √(2/π) and the factor of the cubic term in the tanh form of GELU (arXiv 1606.08415).
const SQRT_2_OVER_PI: f32 = 0.797_884_6;
const CUBIC_COEFFICIENT: f32 = 0.044_715;

#[inline(always)]
pub(super) fn gelu(x: f32) -> f32 {
    0.5 * x * (1.0 + tanh(SQRT_2_OVER_PI * (x + CUBIC_COEFFICIENT * x * x * x)))
}

/// Returns `gelu(x)` and its derivative.
#[inline(always)]
pub(super) fn gelu_with_derivative(x: f32) -> (f32, f32) {
    let t = tanh(SQRT_2_OVER_PI * (x + CUBIC_COEFFICIENT * x * x * x));
    let inner = SQRT_2_OVER_PI * (1.0 + 3.0 * CUBIC_COEFFICIENT * x * x);
    (0.5 * x * (1.0 + t), 0.5 * (1.0 + t) + 0.5 * x * (1.0 - t * t) * inner)
}

simd_dispatch! {
    fn forward_with[N: Element](
        act: impl Fn(f32) -> f32,
        y: &mut [N],
        gate: &[N],
        up: &[N],
    ) {
        for ((y, gate), up) in y.iter_mut().zip(gate).zip(up) {
            *y = N::downcast(act(gate.upcast()) * up.upcast());
        }
    }
}

simd_dispatch! {
    /// Computes `dup = dy · act(gate)` and `dgate = dy · up · act'(gate)`.
    fn backward_with[N: Element](
        act: impl Fn(f32) -> (f32, f32),
        dgate: &mut [N],
        dup: &mut [N],
        gate: &[N],
        up: &[N],
        dy: &[N],
    ) {
        let outs = dgate.iter_mut().zip(dup);
        let inps = gate.iter().zip(up).zip(dy);
        for ((dgate, dup), ((gate, up), dy)) in outs.zip(inps) {
            let (value, derivative) = act(gate.upcast());
            *dup = N::downcast(dy.upcast() * value);
            *dgate = N::downcast(dy.upcast() * up.upcast() * derivative);
        }
    }
}

/// Computes the elements of `y` on the calling thread.
pub(crate) fn forward_slice<N: Element>(activation: Activation, y: &mut [N], gate: &[N], up: &[N]) {
    match activation {
        Activation::Silu => forward_with(silu, y, gate, up),
        Activation::GeluTanh => forward_with(gelu, y, gate, up),
    }
}

pub(crate) fn forward<N: Element>(
    activation: Activation,
    gate: &Tensor,
    up: &Tensor,
) -> Result<Tensor> {
    let (tokens, width) = gate.dims2()?;
    let (gate, up) = (view_as::<N>(gate)?, view_as::<N>(up)?);
    let task = parallel::rows_per_task(width) * width;
    let inps = gate.par_chunks(task).zip(up.par_chunks(task));
    let each = |(y, (gate, up)): (&mut [N], (&[N], &[N]))| forward_slice(activation, y, gate, up);
    let write = |y: &mut [N]| y.par_chunks_mut(task).zip(inps).for_each(each);
    let (y, ()) = allocate_with(gate.len(), write);
    tensor(y, &[tokens, width])
}

pub(crate) fn backward<N: Element>(
    activation: Activation,
    gate: &Tensor,
    up: &Tensor,
    dy: &Tensor,
) -> Result<(Tensor, Tensor)> {
    let (tokens, width) = gate.dims2()?;
    let (gate, up, dy) = (view_as::<N>(gate)?, view_as::<N>(up)?, view_as::<N>(dy)?);
    let task = parallel::rows_per_task(width) * width;
    let inps = gate.par_chunks(task).zip(up.par_chunks(task)).zip(dy.par_chunks(task));
    let write = |dgate: &mut [N], dup: &mut [N]| {
        let outs = dgate.par_chunks_mut(task).zip(dup.par_chunks_mut(task));
        outs.zip(inps).for_each(|((dgate, dup), ((gate, up), dy))| match activation {
            Activation::Silu => backward_with(silu_with_derivative, dgate, dup, gate, up, dy),
            Activation::GeluTanh => backward_with(gelu_with_derivative, dgate, dup, gate, up, dy),
        });
    };
    let (dgate, (dup, ())) =
        allocate_with(gate.len(), |dgate| allocate_with(up.len(), |dup| write(dgate, dup)));
    Ok((tensor(dgate, &[tokens, width])?, tensor(dup, &[tokens, width])?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derivatives_match_finite_differences() {
        for (act, both) in [
            (silu as fn(f32) -> f32, silu_with_derivative as fn(f32) -> (f32, f32)),
            (gelu, gelu_with_derivative),
        ] {
            for i in -60..60 {
                let x = i as f32 / 10.0;
                let step = 1e-2;
                let difference = (act(x + step) - act(x - step)) / (2.0 * step);
                let (value, derivative) = both(x);
                assert!((derivative - difference).abs() < 2e-4, "{x}: {derivative}, {difference}");
                assert_eq!(value, act(x));
            }
        }
    }
}
