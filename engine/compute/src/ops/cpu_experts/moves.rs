//! Copies and sums of rows, between tokens, routed rows and experts.

use std::ops::Range;

use half::bf16;

use crate::Result;
use crate::ops::Routing;
use crate::ops::cpu_math::add::add_assign;
use crate::ops::experts::{check_combine, check_dispatch, check_sum};
use crate::tensor::parallel::light_rows;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{allocate_with, tensor, view_as};
use crate::tensor::{DType, Element, Tensor};

simd_dispatch! {
    fn convert[N: Element, M: Element](to: &mut [N], from: &[M]) {
        to.iter_mut().zip(from).for_each(|(to, from)| *to = N::downcast(from.upcast()));
    }
}

/// Returns a matrix each of whose rows is written by `each`, which gets its index.
fn by_rows<N: Element>(dims: [usize; 2], each: impl Fn(usize, &mut [N]) + Sync) -> Result<Tensor> {
    let (out, ()) = allocate_with(dims[0] * dims[1], |out| light_rows(out, dims[1].max(1), each));
    tensor(out, &dims)
}

/// See [`ExpertOps::dispatch`](crate::ops::ExpertOps::dispatch).
pub(super) fn dispatch(x: &Tensor, routing: &Routing, dtype: DType) -> Result<Tensor> {
    fn copy<N: Element, M: Element>(x: &[M], tokens: &[u32], width: usize) -> Result<Tensor> {
        let each = |row: usize, to: &mut [N]| convert(to, &x[tokens[row] as usize * width..]);
        by_rows([tokens.len(), width], each)
    }
    let (width, tokens) = (check_dispatch(x, routing, dtype)?, &routing.tokens);
    match (dtype, x.dtype()) {
        (DType::F32, DType::F32) => copy::<f32, f32>(&view_as(x)?, tokens, width),
        (DType::F32, _) => copy::<f32, bf16>(&view_as(x)?, tokens, width),
        (_, DType::F32) => copy::<bf16, f32>(&view_as(x)?, tokens, width),
        _ => copy::<bf16, bf16>(&view_as(x)?, tokens, width),
    }
}

/// Returns `count` sums of rows of `y`. `rows` gives the rows of each, in the order of their addition.
fn sums<I: Iterator<Item = usize>>(
    y: &Tensor,
    [count, width]: [usize; 2],
    rows: impl Fn(usize) -> I + Sync,
) -> Result<Tensor> {
    fn add<M: Element>(sum: &mut [f32], y: &[M], rows: impl Iterator<Item = usize>) {
        let width = sum.len();
        sum.fill(0.0);
        rows.for_each(|row| add_assign(sum, &y[row * width..][..width]));
    }
    if y.dtype() == DType::BF16 {
        let y = &*view_as::<bf16>(y)?;
        return by_rows([count, width], |index, sum| add(sum, y, rows(index)));
    }
    let y = &*view_as::<f32>(y)?;
    by_rows([count, width], |index, sum| add(sum, y, rows(index)))
}

/// See [`ExpertOps::combine`](crate::ops::ExpertOps::combine).
pub(super) fn combine(y: &Tensor, routing: &Routing) -> Result<Tensor> {
    let [tokens, chosen, width] = check_combine(y, routing)?;
    let rows =
        |token: usize| routing.rows[token * chosen..][..chosen].iter().map(|row| *row as usize);
    sums(y, [tokens, width], rows)
}

/// See [`ExpertOps::sum_groups`](crate::ops::ExpertOps::sum_groups).
pub(super) fn sum_groups(dy: &Tensor, groups: &[Range<usize>]) -> Result<Tensor> {
    sums(dy, [groups.len(), check_sum(dy, groups)?], |expert| groups[expert].clone())
}
