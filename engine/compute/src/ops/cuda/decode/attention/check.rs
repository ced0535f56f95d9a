//! The spot check of paged attention: what some rows wrote to the cache, and what they read from it.

use std::ops::Range;

use fleetune_basics::KV_BLOCK_TOKENS;

use super::super::super::attended::{Mask, ROWS, Scoring, attend};
use super::super::super::sight::Sight;
use super::super::deferred::on_cpu;
use super::ALIGNED;
use crate::Result;
use crate::gpu::{Bound, Check, F32_ERROR, spread};
use crate::ops::last_keys::LastKeys;
use crate::ops::{DeferredRows, KvBlocks, PagedShape, PagedSpan};
use crate::tensor::slices::first_non_finite;
use crate::tensor::{GpuTensor, Tensor, numbers};

/// The order of the elements of a head in a block, as in `kernels/paged.cuh`.
#[derive(Clone, Copy)]
enum Order {
    Keys,
    Values,
}

/// Checks `run`. With `rounds_queries`, tensor cores attend for some rows.
pub(super) fn paged(
    mut check: Check<'_>,
    qkv: &[DeferredRows<'_>; 3],
    (cache, shape): (&KvBlocks, &PagedShape<'_>),
    last: Option<&LastKeys>,
    rounds_queries: bool,
    run: &dyn Fn() -> Result<Tensor>,
) -> Result<Tensor> {
    // The cache gets the same rows again.
    check.allow_twins();
    let rows = spread(qkv[0].x.dim(0)?, ROWS);
    let [q, k, v] = qkv.each_ref().map(|x| numbers(&on_cpu(&check, x, &rows)?));
    let [q, k, v] = [q?, k?, v?];
    let scoring = Scoring::new(shape.scale, shape.soft_cap, rounds_queries);
    let mask = Mask::read(&check, shape.mask)?;
    let sinks =
        shape.sinks.map(|sinks| check.range(sinks.on_gpu()?, 0..shape.heads)).transpose()?;
    let PagedShape { heads, kv_heads, head_dim: size, window, .. } = *shape;
    let compare = |out: &Tensor| {
        for (index, row) in rows.iter().copied().enumerate() {
            let Some(span) = shape.spans.iter().find(|span| span.rows.contains(&row)) else {
                continue;
            };
            let position = span.position + row - span.rows.start;
            let seen = Sight { window, last }.keys(row, position);
            for kv_head in spread(kv_heads, 2) {
                let mut both = Vec::new();
                for (cache, order, new) in
                    [(&cache.keys, Order::Keys, &k), (&cache.values, Order::Values, &v)]
                {
                    let cache = cache.on_gpu()?;
                    let read = seen.start..span.keys();
                    let all = cached(&check, (cache, order), shape, (span, kv_head), read)?;
                    let new = &new[(index * kv_heads + kv_head) * size..][..size];
                    let own = &all[(position - seen.start) * size..][..size];
                    check.compare_of(cache, own, &Bound::around(new, F32_ERROR, 0.0));
                    both.push(all);
                }
                // Kernels multiply hidden rows by 0, so one NaN spoils a whole tile.
                if both.iter().any(|all| first_non_finite(all).is_some()) {
                    continue;
                }
                let pairs = seen.clone().zip(both[0].chunks(size).zip(both[1].chunks(size)));
                let pairs = pairs.filter(|(key, _)| mask.has(row, *key));
                let pairs = Vec::from_iter(pairs.map(|(_, pair)| <[_; 2]>::from(pair)));
                // The first query head of the first key head, and the last of the last.
                let head = if kv_head == 0 { 0 } else { heads - 1 };
                let query = &q[(index * heads + head) * size..][..size];
                let (expected, _) =
                    attend(scoring, query, &pairs, sinks.as_ref().map(|it| it[head]));
                check.compare_rows(
                    &out.on_gpu()?.narrow(1, head * size, size)?,
                    &[row],
                    &expected,
                )?;
            }
        }
        Ok(())
    };
    check.run(run, compare)
}

/// Returns the keys or values of one head at `positions` of a sequence: `[positions, head_dim]`.
fn cached(
    check: &Check<'_>,
    (cache, order): (&GpuTensor, Order),
    shape: &PagedShape<'_>,
    (span, kv_head): (&PagedSpan<'_>, usize),
    positions: Range<usize>,
) -> Result<Vec<f32>> {
    let padded = shape.head_dim.next_multiple_of(ALIGNED);
    let length = KV_BLOCK_TOKENS * padded;
    let first = positions.start / KV_BLOCK_TOKENS;
    let blocks = &span.blocks[first..positions.end.div_ceil(KV_BLOCK_TOKENS)];
    let start = |block: &u32| (*block as usize * shape.kv_heads + kv_head) * length;
    let all = numbers(&check.pieces(cache, &Vec::from_iter(blocks.iter().map(start)), length)?)?;
    let element = |position: usize, i: usize| {
        let place = position % KV_BLOCK_TOKENS;
        let at = match order {
            Order::Keys => (i / ALIGNED * KV_BLOCK_TOKENS + place) * ALIGNED + i % ALIGNED,
            Order::Values => place * padded + i,
        };
        all[(position / KV_BLOCK_TOKENS - first) * length + at]
    };
    let element = &element;
    Ok(positions.flat_map(|at| (0..shape.head_dim).map(move |i| element(at, i))).collect())
}
