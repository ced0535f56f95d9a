//! The spot check of attention: some rows of the first and the last key head, and of their query heads.

use std::cell::Cell;

use super::super::Cuda;
use super::super::attended::{Blend, Mask, ROWS, Scoring, attend, probability};
use super::super::sight::Sight;
use crate::Result;
use crate::gpu::{Bound, Check, F32_ERROR, Site, Sum, spread};
use crate::ops::{AttentionShape, Span};
use crate::tensor::slices::first_non_finite;
use crate::tensor::{GpuTensor, Tensor, numbers};

/// Returns the check of a call, if one is due.
pub(super) fn due<'a>(
    cuda: &'a Cuda,
    operation: &'static str,
    q: &GpuTensor,
    shape: &AttentionShape<'_>,
    sight: Sight<'_>,
) -> Option<Check<'a>> {
    let borrowers = shape.spans.iter().filter(|span| !span.prefix.is_empty()).count();
    let options = [
        shape.window.is_some(),
        shape.soft_cap.is_some(),
        shape.mask.is_some(),
        sight.last.is_some(),
        borrowers > 0,
    ];
    let longest = shape.spans.iter().map(Span::keys).max().unwrap_or(0);
    let sizes = [q.count(), longest, borrowers];
    let site = Site::new(operation, (q.dtype(), shape.head_dim, options), &sizes);
    let mut check = cuda.gpu.spot_check(site)?;
    check.allow_twins();
    Some(check)
}

/// One head of all rows of a tensor, on the CPU.
struct Head {
    elements: Vec<f32>,
    width: usize,
}

impl Head {
    fn row(&self, row: usize) -> &[f32] {
        &self.elements[row * self.width..][..self.width]
    }
}

/// A call that is checked.
struct Call<'a> {
    check: &'a Check<'a>,
    shape: &'a AttentionShape<'a>,
    sight: Sight<'a>,
    scoring: Scoring,
    mask: Mask,
    /// Whether all heads so far are finite. Kernels multiply hidden rows by 0, so one NaN spoils a whole tile.
    is_finite: Cell<bool>,
}

impl<'a> Call<'a> {
    fn new(check: &'a Check<'a>, shape: &'a AttentionShape<'a>, sight: Sight<'a>) -> Result<Self> {
        let scoring = Scoring::new(shape.scale, shape.soft_cap, false);
        Ok(Self {
            check,
            shape,
            sight,
            scoring,
            mask: Mask::read(check, shape.mask)?,
            is_finite: Cell::new(true),
        })
    }

    /// Reads a head of a tensor with this number of `heads`.
    fn head(&self, of: &GpuTensor, heads: usize, head: usize) -> Result<Head> {
        let width = of.dims()[1] / heads;
        let elements = numbers(&self.check.whole(&of.narrow(1, head * width, width)?)?)?;
        self.is_finite.set(self.is_finite.get() && first_non_finite(&elements).is_none());
        Ok(Head { elements, width })
    }

    /// Iterates over the query heads of a key head.
    fn group(&self, kv_head: usize) -> impl Iterator<Item = usize> + use<> {
        let size = self.shape.heads / self.shape.kv_heads;
        (kv_head * size..).take(size)
    }

    fn sees(&self, span: &Span, row: usize, key: usize) -> bool {
        let own = span.key_offset() + row - span.q.start;
        self.sight.keys(row, own).contains(&key) && self.mask.has(row, key)
    }

    /// Returns the rows of the keys that the query in `row` attends to.
    fn keys_of(&self, row: usize) -> Vec<usize> {
        let Some(span) = self.shape.spans.iter().find(|span| span.q.contains(&row)) else {
            return Vec::new();
        };
        let seen = span.key_rows().enumerate().filter(|(key, _)| self.sees(span, row, *key));
        seen.map(|(_, key_row)| key_row).collect()
    }

    /// Returns the rows of the queries that attend to the key in `key_row`.
    fn queries_of(&self, key_row: usize) -> Vec<usize> {
        let mut rows = Vec::new();
        for span in self.shape.spans {
            if let Some(key) = span.key_rows().position(|it| it == key_row) {
                rows.extend(span.q.clone().filter(|row| self.sees(span, *row, key)));
            }
        }
        rows
    }

    /// Returns some of the rows that have a query.
    fn sampled_queries(&self) -> Vec<usize> {
        let all = Vec::from_iter(self.shape.spans.iter().flat_map(|span| span.q.clone()));
        spread(all.len(), ROWS).into_iter().map(|at| all[at]).collect()
    }

    /// Compares one head in one row of a result.
    fn compare(&self, result: &Tensor, [row, head]: [usize; 2], expected: &[Bound]) -> Result<()> {
        if !self.is_finite.get() {
            return Ok(());
        }
        let head = result.on_gpu()?.narrow(1, head * expected.len(), expected.len())?;
        self.check.compare_rows(&head, &[row], expected)
    }
}

/// Compares the results of the forward pass.
pub(super) fn forward(
    check: &Check<'_>,
    [q, k, v]: [&GpuTensor; 3],
    shape: &AttentionShape<'_>,
    sight: Sight<'_>,
    (out, lse): &(Tensor, Tensor),
) -> Result<()> {
    let call = Call::new(check, shape, sight)?;
    for kv_head in spread(shape.kv_heads, 2) {
        let k = call.head(k, shape.kv_heads, kv_head)?;
        let v = call.head(v, shape.kv_heads, kv_head)?;
        for row in call.sampled_queries() {
            let pairs = Vec::from_iter(call.keys_of(row).iter().map(|at| [k.row(*at), v.row(*at)]));
            let queries = numbers(&check.rows(q, &[row])?)?;
            for head in call.group(kv_head) {
                let query = &queries[head * shape.head_dim..][..shape.head_dim];
                let (expected, sum) = attend(call.scoring, query, &pairs, None);
                call.compare(out, [row, head], &expected)?;
                call.compare(lse, [row, head], &[Bound { error: sum.error + F32_ERROR, ..sum }])?;
            }
        }
    }
    Ok(())
}

/// Compares the results of the backward pass.
pub(super) fn backward(
    check: &Check<'_>,
    [q, k, v]: [&GpuTensor; 3],
    [dout, out, lse]: [&GpuTensor; 3],
    shape: &AttentionShape<'_>,
    sight: Sight<'_>,
    (dq, dk, dv): &(Tensor, Tensor, Tensor),
) -> Result<()> {
    let call = Call::new(check, shape, sight)?;
    let key_rows = spread(k.dims()[0], ROWS);
    for kv_head in spread(shape.kv_heads, 2) {
        let k = call.head(k, shape.kv_heads, kv_head)?;
        let v = call.head(v, shape.kv_heads, kv_head)?;
        let blend = || Blend::new(shape.head_dim);
        let mut of_keys = Vec::from_iter(key_rows.iter().map(|_| [blend(), blend()]));
        for head in call.group(kv_head) {
            let [q, dout, out, lse] =
                [q, dout, out, lse].map(|it| call.head(it, shape.heads, head));
            let [q, dout, out, lse] = [q?, dout?, out?, lse?];
            let deltas =
                (0..lse.elements.len()).map(|at| Sum::of_products(dout.row(at), out.row(at)));
            let deltas = Vec::from_iter(deltas.map(Sum::tight_bound));
            // Returns the probability of a pair, and the gradient of its dot product.
            let pair = |row: usize, key_row: usize| {
                let score = call.scoring.score(q.row(row), k.row(key_row));
                let p = probability(score, Bound::exact(lse.row(row)[0]));
                let dp = Sum::of_products(dout.row(row), v.row(key_row)).tight_bound();
                let excess = dp + deltas[row] * -1.0;
                let noise =
                    Bound { value: 0.0, error: p.value * excess.error * call.scoring.scale };
                (p, p * (excess.value * call.scoring.slope(score.value)) + noise)
            };
            for row in call.sampled_queries() {
                let mut sum = blend();
                call.keys_of(row).into_iter().for_each(|at| sum.add(pair(row, at).1, k.row(at)));
                call.compare(dq, [row, head], &sum.bounds())?;
            }
            for (key_row, [dk, dv]) in key_rows.iter().zip(&mut of_keys) {
                for row in call.queries_of(*key_row) {
                    let (p, dscore) = pair(row, *key_row);
                    dk.add(dscore, q.row(row));
                    dv.add(p, dout.row(row));
                }
            }
        }
        for (key_row, [of_key, of_value]) in key_rows.iter().zip(of_keys) {
            call.compare(dk, [*key_row, kv_head], &of_key.bounds())?;
            call.compare(dv, [*key_row, kv_head], &of_value.bounds())?;
        }
    }
    Ok(())
}
