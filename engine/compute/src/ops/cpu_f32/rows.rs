//! Row operations: sums, gathers, and the low-rank update of LoRA.

use crate::ops::cpu_math::add::add_assign;
use crate::tensor::Tensor;
use rayon::prelude::*;

use crate::Result;
use crate::ops::DropoutMask;
use crate::ops::reduce::dot;
use crate::quant::QuantizedMatrix;
use crate::tensor::element::Element;
use crate::tensor::parallel;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{edit, edit_as, tensor, view, view_as};
use crate::tensor::transpose::scaled_transpose;

simd_dispatch! {
    /// Computes `to[i] *= from[i]`.
    fn mul_assign[N: Element](to: &mut [N], from: &[f32]) {
        for (to, from) in to.iter_mut().zip(from) {
            *to = N::downcast(to.upcast() * from);
        }
    }
}

simd_dispatch! {
    /// Computes `to[i] += a[i] · b[i]`.
    fn add_product[N: Element, M: Element](to: &mut [f32], a: &[N], b: &[M]) {
        for ((to, a), b) in to.iter_mut().zip(a).zip(b) {
            *to += a.upcast() * b.upcast();
        }
    }
}

pub(crate) fn add<N: Element, M: Element>(sum: &Tensor, term: &Tensor) -> Result<()> {
    let term = view_as::<M>(term)?;
    let term = &*term;
    if term.len() <= parallel::LIGHT_ELEMENTS_MAX {
        return edit_as(sum, |sum: &mut [N]| add_assign(sum, term));
    }
    edit_as(sum, |sum: &mut [N]| parallel::zip_chunks(sum, term, add_assign))
}

pub(crate) fn add_bias<N: Element>(y: &Tensor, bias: &Tensor) -> Result<()> {
    let bias = view(bias)?;
    let bias = &*bias;
    edit_as(y, |y: &mut [N]| parallel::rows(y, bias.len(), |_, row| add_assign(row, bias)))
}

pub(crate) fn sum<N: Element>(dy: &Tensor) -> Result<Tensor> {
    let (_, width) = dy.dims2()?;
    let dy = view_as::<N>(dy)?;
    tensor(sum_over_rows(&dy, width, |_, row, sum| add_assign(sum, row)), &[width])
}

pub(crate) fn scale<N: Element>(y: &Tensor, factor: &Tensor) -> Result<()> {
    let factor = view(factor)?;
    let factor = &*factor;
    edit_as(y, |y: &mut [N]| parallel::rows(y, factor.len(), |_, row| mul_assign(row, factor)))
}

pub(crate) fn dot_rows<N: Element, M: Element>(dy: &Tensor, y: &Tensor) -> Result<Tensor> {
    let (_, width) = dy.dims2()?;
    let (dy, y) = (view_as::<N>(dy)?, view_as::<M>(y)?);
    let y = &*y;
    let each = |t: usize, dy: &[N], sum: &mut [f32]| {
        add_product(sum, dy, &y[t * width..][..width]);
    };
    tensor(sum_over_rows(&dy, width, each), &[width])
}

pub(crate) fn dropout<N: Element>(x: &Tensor, mask: &DropoutMask) -> Result<Tensor> {
    let (tokens, width) = x.dims2()?;
    let mut elements = view_as::<N>(x)?.to_vec();
    parallel::rows(&mut elements, width, |t, row| {
        mask.row(t, width, |column, factor| {
            row[column] = N::downcast(row[column].upcast() * factor);
        });
    });
    tensor(elements, &[tokens, width])
}

/// Sums over rows into one row of `width` elements: first within each task, then over the tasks in
/// order.
pub(crate) fn sum_over_rows<N: Sync>(
    elements: &[N],
    width: usize,
    each: impl Fn(usize, &[N], &mut [f32]) + Sync,
) -> Vec<f32> {
    // Tasks are long, because each needs its own buffer.
    let per_task = 8 * parallel::rows_per_task(width);
    let sums: Vec<Vec<f32>> = elements
        .par_chunks(per_task * width)
        .enumerate()
        .map(|(task, chunk)| {
            let mut sum = vec![0.0; width];
            for (i, row) in chunk.chunks_exact(width).enumerate() {
                each(task * per_task + i, row, &mut sum);
            }
            sum
        })
        .collect();
    sums.into_iter()
        .reduce(|mut total, part| {
            total.iter_mut().zip(&part).for_each(|(total, part)| *total += part);
            total
        })
        .unwrap_or_else(|| vec![0.0; width])
}

pub(crate) fn gather<N: Element>(table: &Tensor, ids: &[u32]) -> Result<Tensor> {
    let (_, width) = table.dims2()?;
    let table = view_as::<N>(table)?;
    let mut out = Vec::with_capacity(ids.len() * width);
    for id in ids {
        out.extend(table[*id as usize * width..][..width].iter().map(|number| number.upcast()));
    }
    tensor(out, &[ids.len(), width])
}

pub(crate) fn scatter_add(dtable: &Tensor, ids: &[u32], dy: &Tensor) -> Result<()> {
    let (_, width) = dtable.dims2()?;
    let dy = view(dy)?;
    edit(dtable, |dtable| {
        // Sequential, because an id may occur several times.
        for (id, dy) in ids.iter().zip(dy.chunks_exact(width)) {
            add_assign(&mut dtable[*id as usize * width..][..width], dy);
        }
    })
}

/// Computes `x · wᵀ` for a few rows, with one dot product per element.
pub(super) fn project_few(x: &Tensor, w: &Tensor) -> Result<Tensor> {
    let (tokens, width) = x.dims2()?;
    let outs = w.dim(0)?;
    tensor(project_rows(&view(x)?, &view(w)?, width, outs), &[tokens, outs])
}

/// Computes `x · wᵀ` for a few rows and a weight in another format than f32. bf16 is read in place.
/// Other formats are dequantised a few rows at a time, into a buffer that stays in the CPU's cache.
pub(super) fn project_few_quantized(x: &Tensor, w: &QuantizedMatrix) -> Result<Tensor> {
    let ((tokens, width), (outs, _)) = (x.dims2()?, w.dims2());
    let x = view(x)?;
    if let Some(w) = w.as_bf16() {
        return tensor(project_rows(&x, w, width, outs), &[tokens, outs]);
    }
    let x = &*x;
    let per_task = parallel::rows_per_task(width);
    // `[outs, tokens]`, so that each task writes to one part.
    let mut transposed = vec![0.0; tokens * outs];
    let tasks = transposed.par_chunks_mut(per_task * tokens).enumerate();
    tasks.try_for_each_init(
        || vec![0.0; per_task * width],
        |buffer, (task, y)| -> Result<()> {
            let rows = y.len() / tokens;
            let part = &mut buffer[..rows * width];
            w.storage().dequantize_into(task * per_task * width, part)?;
            let mut column = vec![0.0; rows];
            for (token, x) in x.chunks_exact(width).enumerate() {
                dots(&mut column, x, part);
                let to = y.iter_mut().skip(token).step_by(tokens);
                to.zip(&column).for_each(|(to, value)| *to = *value);
            }
            Ok(())
        },
    )?;
    if tokens == 1 {
        return tensor(transposed, &[1, outs]);
    }
    scaled_transpose(&tensor(transposed, &[outs, tokens])?, 1.0)
}

/// Computes `x · wᵀ`, one dot product per element.
fn project_rows<N: Element>(x: &[f32], w: &[N], width: usize, outs: usize) -> Vec<f32> {
    let mut y = vec![0.0; x.len() / width * outs];
    let per_task = parallel::rows_per_task(width);
    for (x, y) in x.chunks_exact(width).zip(y.chunks_exact_mut(outs)) {
        y.par_chunks_mut(per_task).zip(w.par_chunks(per_task * width)).for_each(|(y, w)| {
            dots(y, x, w);
        });
    }
    y
}

simd_dispatch! {
    /// Computes `y[i] = x · w[i]`; the rows of `w` are as long as `x`.
    pub(super) fn dots[N: Element](y: &mut [f32], x: &[f32], w: &[N]) {
        // A closure would be compiled without the wide registers.
        for (y, w) in y.iter_mut().zip(w.chunks_exact(x.len())) {
            *y = dot(x, w);
        }
    }
}

simd_dispatch! {
    /// Computes `y += Σ c[i] · m[i]`; the rows of `m` are as long as `y`.
    fn add_combination[N: Element](y: &mut [N], c: &[f32], m: &[f32]) {
        let width = y.len();
        for (c, m) in c.chunks(4).zip(m.chunks(4 * width)) {
            if let [c0, c1, c2, c3] = *c {
                let (m0, m) = m.split_at(width);
                let (m1, m) = m.split_at(width);
                let (m2, m3) = m.split_at(width);
                for ((((y, m0), m1), m2), m3) in y.iter_mut().zip(m0).zip(m1).zip(m2).zip(m3) {
                    *y = N::downcast(y.upcast() + ((c0 * m0 + c1 * m1) + (c2 * m2 + c3 * m3)));
                }
            } else {
                for (c, m) in c.iter().zip(m.chunks_exact(width)) {
                    y.iter_mut().zip(m).for_each(|(y, m)| *y = N::downcast(y.upcast() + c * m));
                }
            }
        }
    }
}

/// Computes `y += c · m` in one pass over `y`. A row of `y` and the few rows of `m` stay in the L1
/// cache. A GEMM into a buffer and an addition would transfer `[T, n]` to and from memory three
/// times.
pub(crate) fn add_low_rank<N: Element>(y: &Tensor, c: &Tensor, m: &Tensor) -> Result<()> {
    let (rank, width) = m.dims2()?;
    let (c, m) = (view(c)?, view(m)?);
    let (c, m) = (&*c, &*m);
    edit_as(y, |y: &mut [N]| {
        parallel::rows(y, width, |t, y| add_combination(y, &c[t * rank..][..rank], m));
    })
}
