//! The spot check of matrix products: the elements in some rows and columns of the result.

use super::super::tiling::GemmLayout;
use super::{Operand, Target};
use crate::Result;
use crate::gpu::{Bound, Check, SAMPLES, Sum, spread};
use crate::tensor::{DType, GpuTensor, Tensor, numbers};

/// Returns the sum for each row of `left` and each row of `right`, matrices of equal width on the CPU.
pub(in super::super) fn sums(left: &Tensor, right: &Tensor) -> Result<Vec<Sum>> {
    let (rows, depth) = left.dims2()?;
    let columns = right.dim(0)?;
    let [left, right] = [numbers(left)?, numbers(right)?];
    let sum = |cell: usize| {
        let [a, b] = [&left[cell / columns * depth..], &right[cell % columns * depth..]];
        Sum::of_products(&a[..depth], &b[..depth])
    };
    Ok((0..rows * columns).map(sum).collect())
}

/// Returns the bounds of the elements of `a · b` in `rows` and `columns`.
pub(in super::super) fn bounds(
    check: &Check<'_>,
    factors: GemmLayout,
    [a, b]: [&GpuTensor; 2],
    [rows, columns]: [&[usize]; 2],
) -> Result<Vec<Bound>> {
    let sums_tokens = factors == GemmLayout::Tn;
    let left = if sums_tokens { a.t()? } else { a.clone() };
    let right = if factors == GemmLayout::Nt { b.clone() } else { b.t()? };
    let may_round = [a, b].iter().any(|factor| factor.dtype() != DType::BF16);
    let bound = if sums_tokens && may_round { Sum::worst_bound } else { Sum::bound };
    let sums = sums(&check.rows(&left, rows)?, &check.rows(&right, columns)?)?;
    Ok(sums.into_iter().map(bound).collect())
}

/// Returns what the elements of `out` in `rows` and `columns` contribute to a result.
pub(in super::super) fn start(
    check: &Check<'_>,
    out: &GpuTensor,
    [rows, columns]: [&[usize]; 2],
    accumulate: bool,
) -> Result<Vec<Bound>> {
    if !accumulate {
        return Ok(vec![Bound::default(); rows.len() * columns.len()]);
    }
    Ok(check.cells(out, rows, columns)?.into_iter().map(Bound::exact).collect())
}

/// Returns [`bounds`] for a right factor with a scale.
pub(super) fn term(
    check: &Check<'_>,
    factors: GemmLayout,
    (a, b): (&GpuTensor, Operand<'_>),
    cells: [&[usize]; 2],
) -> Result<Vec<Bound>> {
    Ok(bounds(check, factors, [a, b.data], cells)?.into_iter().map(|it| it * b.scale).collect())
}

/// Adds the bounds of another term to those of the same elements.
pub(super) fn add(sums: &mut [Bound], term: Vec<Bound>) {
    sums.iter_mut().zip(term).for_each(|(sum, bound)| *sum = *sum + bound);
}

/// Returns the bounds of a product's elements in some rows and columns.
type Bounds<'a> = &'a dyn Fn(&Check<'_>, [&[usize]; 2]) -> Result<Vec<Bound>>;

/// Checks `run`, which computes the sum of a `main` product, a low-rank one and the target's addend.
pub(super) fn product(
    mut check: Check<'_>,
    factors: GemmLayout,
    (main, low): (Bounds<'_>, Option<(&GpuTensor, Operand<'_>)>),
    to: Target<'_>,
    run: &dyn Fn() -> Result<()>,
) -> Result<()> {
    let Target { out, addend } = to;
    check.allow_twins_over(to.is_in_place().then_some(out))?;
    let [rows, columns] = [0, 1].map(|dimension| spread(out.dims()[dimension], SAMPLES));
    let cells = [&rows[..], &columns[..]];
    let mut expected = start(&check, addend.unwrap_or(out), cells, addend.is_some())?;
    add(&mut expected, main(&check, cells)?);
    if let Some(low) = low {
        add(&mut expected, term(&check, factors, low, cells)?);
    }
    check.run(run, |()| check.compare_cells(out, cells, &expected))
}
