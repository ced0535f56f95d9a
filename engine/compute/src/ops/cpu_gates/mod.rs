//! Gates, xIELU and attention sinks on the CPU. Small inputs, such as those of decoding, stay on the calling
//! thread.

#[cfg(test)]
mod tests;
mod xielu;

use fleetune_basics::Gate;
use rayon::prelude::*;

use super::cpu_math::gate::{Clamp, activate, multiply, multiply_backward};
use super::gates::{check_xielu, dot_width, head_width, values_per_gate};
use super::reduce::dot;
use super::{GateOps, Xielu, XieluPart};
use crate::Result;
use crate::tensor::Tensor;
use crate::tensor::element::{Element, dispatch_dtype};
use crate::tensor::parallel::{chunks, light_min_len, light_rows, rows_per_task};
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{
    allocate_with, downcast, edit, edit_as, tensor, upcast, view, view_as,
};

/// The implementation of [`GateOps`] that both CPU backends use.
#[derive(Debug)]
pub(super) struct CpuGates;

/// Most gates of a task; their values and derivatives stay in the L1 cache.
const TILE: usize = 2048;

/// Returns the number of gates in a task, if each has `n` values.
fn gates_per_task(n: usize) -> usize {
    rows_per_task(n).min(TILE)
}

/// Calls `then` with `f` of at most [`TILE`] gates and with the derivatives.
fn activated<G: Element>(f: Gate, g: &[G], then: impl FnOnce(&mut [f32], &mut [f32])) {
    let [values, derivatives] = &mut [[0.0; TILE]; 2];
    let (values, derivatives) = (&mut values[..g.len()], &mut derivatives[..g.len()]);
    upcast(values, g);
    activate(f, values, derivatives);
    then(values, derivatives);
}

fn forward<G: Element, X: Element>(f: Gate, g: &Tensor, x: Option<&Tensor>) -> Result<Tensor> {
    let (n, dims) = (values_per_gate(g, x, None)?, x.unwrap_or(g).dims());
    let (g, x) = (view_as::<G>(g)?, x.map(view_as::<X>).transpose()?);
    let (g, x, task) = (&*g, x.as_deref(), gates_per_task(n));
    let (y, ()) = allocate_with(g.len() * n, |y: &mut [X]| {
        chunks(y, task * n, light_min_len(g.len() * n), &|index, y| {
            let g = &g[index * task..][..y.len() / n];
            activated(f, g, |factors, _| match x {
                Some(x) => multiply(y, factors, &x[index * task * n..], n, Clamp::of(f)),
                None => downcast(y, factors),
            });
        });
    });
    tensor(y, dims)
}

simd_dispatch! {
    /// Computes `to = a · b`.
    fn products[N: Element, A: Element](to: &mut [N], a: &[A], b: &[f32]) {
        for ((to, a), b) in to.iter_mut().zip(a).zip(b) {
            *to = N::downcast(a.upcast() * b);
        }
    }
}

fn backward_without_values<G: Element>(f: Gate, g: &Tensor, dy: &Tensor) -> Result<Tensor> {
    let (gates, dy) = (view_as::<G>(g)?, view_as::<G>(dy)?);
    let (gates, dy) = (&*gates, &*dy);
    let (dg, ()) = allocate_with(gates.len(), |dg: &mut [G]| {
        chunks(dg, TILE, light_min_len(gates.len()), &|index, dg| {
            let (g, dy) = (&gates[index * TILE..][..dg.len()], &dy[index * TILE..]);
            activated(f, g, |_, derivatives| products(dg, dy, derivatives));
        });
    });
    tensor(dg, g.dims())
}

fn backward<G: Element, X: Element>(
    f: Gate,
    [g, x, dy]: [&Tensor; 3],
    n: usize,
) -> Result<(Tensor, Option<Tensor>)> {
    let (gates, values, dy) = (view_as::<G>(g)?, view_as::<X>(x)?, view_as::<X>(dy)?);
    let task = gates_per_task(n);
    let write = |dg: &mut [G], dx: &mut [X]| {
        let outs = dg.par_chunks_mut(task).zip(dx.par_chunks_mut(task * n));
        let wide = values.par_chunks(task * n).zip(dy.par_chunks(task * n));
        let tasks = outs.zip(gates.par_chunks(task)).zip(wide);
        tasks.with_min_len(light_min_len(values.len())).for_each(|(((dg, dx), g), (x, dy))| {
            activated(f, g, |factors, derivatives| {
                multiply_backward(dx, factors, x, dy, n, Clamp::of(f));
                products(dg, &*factors, derivatives);
            });
        });
    };
    let (dg, (dx, ())) =
        allocate_with(gates.len(), |dg| allocate_with(values.len(), |dx| write(dg, dx)));
    Ok((tensor(dg, g.dims())?, Some(tensor(dx, x.dims())?)))
}

simd_dispatch! {
    fn dot_parts[A: Element, B: Element](dots: &mut [f32], a: &[A], b: &[B], n: usize) {
        for ((to, a), b) in dots.iter_mut().zip(a.chunks_exact(n)).zip(b.chunks_exact(n)) {
            *to = dot(a, b);
        }
    }
}

fn dots<A: Element, B: Element>(a: &Tensor, b: &Tensor, n: usize) -> Result<Vec<f32>> {
    let (a, b, task) = (view_as::<A>(a)?, view_as::<B>(b)?, rows_per_task(n));
    let (a, b) = (&*a, &*b);
    let (dots, ()) = allocate_with(a.len() / n, |dots: &mut [f32]| {
        chunks(dots, task, light_min_len(a.len()), &|index, dots| {
            dot_parts(dots, &a[index * task * n..], &b[index * task * n..], n);
        });
    });
    Ok(dots)
}

simd_dispatch! {
    fn shrink[N: Element](head: &mut [N], factor: f32) {
        for x in head {
            *x = N::downcast(x.upcast() * factor);
        }
    }
}

impl GateOps for CpuGates {
    fn gate(&self, f: Gate, g: &Tensor, x: Option<&Tensor>) -> Result<Tensor> {
        dispatch_dtype!(g, G => dispatch_dtype!(x.unwrap_or(g), X => forward::<G, X>(f, g, x)))
    }

    fn gate_backward(
        &self,
        f: Gate,
        g: &Tensor,
        x: Option<&Tensor>,
        dy: &Tensor,
    ) -> Result<(Tensor, Option<Tensor>)> {
        let n = values_per_gate(g, x, Some(dy))?;
        dispatch_dtype!(g, G => match x {
            Some(x) => dispatch_dtype!(x, X => backward::<G, X>(f, [g, x, dy], n)),
            None => Ok((backward_without_values::<G>(f, g, dy)?, None)),
        })
    }

    fn dots(&self, a: &Tensor, b: &Tensor, m: usize) -> Result<Tensor> {
        let n = dot_width(a, b, m)?;
        let dots = dispatch_dtype!(a, A => dispatch_dtype!(b, B => dots::<A, B>(a, b, n)))?;
        tensor(dots, &[a.dim(0)?, m])
    }

    fn xielu(
        &self,
        f: Xielu<'_>,
        part: XieluPart,
        x: &Tensor,
        dy: Option<&Tensor>,
    ) -> Result<Tensor> {
        check_xielu(f, x, dy)?;
        dispatch_dtype!(x, X => dispatch_dtype!(dy.unwrap_or(x), D => xielu::compute::<X, D>(f, part, x, dy)))
    }

    fn add_sinks(&self, out: &Tensor, lse: &Tensor, sinks: &Tensor) -> Result<()> {
        let (width, sinks) = (head_width(out, lse, sinks)?, view(sinks)?);
        let mut factors = Vec::with_capacity(lse.elem_count());
        edit(lse, |lse| {
            for (lse, sink) in lse.iter_mut().zip(sinks.iter().cycle()) {
                factors.push(1.0 / (1.0 + (sink - *lse).exp()));
                *lse = lse.max(*sink) + (-(sink - *lse).abs()).exp().ln_1p();
            }
        })?;
        dispatch_dtype!(out, N => edit_as(out, |out: &mut [N]| {
            light_rows(out, width, |index, head| shrink(head, factors[index]));
        }))
    }

    fn sinks_backward(
        &self,
        dout: &Tensor,
        out: &Tensor,
        lse: &Tensor,
        sinks: &Tensor,
    ) -> Result<Tensor> {
        head_width(out, lse, sinks)?;
        let (heads, sinks) = (sinks.elem_count(), view(sinks)?);
        let (dots, mut sums) = (self.dots(dout, out, heads)?, vec![0.0; heads]);
        for (index, (dot, lse)) in view(&dots)?.iter().zip(&*view(lse)?).enumerate() {
            sums[index % heads] -= f64::from((sinks[index % heads] - lse).exp() * dot);
        }
        tensor(sums.iter().map(|sum| *sum as f32).collect(), &[heads])
    }
}
