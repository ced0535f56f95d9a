//! Attention over blocks of keys and values, read in place.
//!
//! A block has its heads one after the other. Keys are `[head_dim, tokens]`, so that a lane computes
//! the score of one token, and values are `[tokens, head_dim]`. A query adds its terms in the order
//! of their positions, whichever queries share its task.

use std::ops::Range;

use fleetune_basics::KV_BLOCK_TOKENS;

use super::grid::Grid;
use super::kernels::Kernels;
use super::mix::Mix;
use super::operands::shaped;
use super::scratch::with_scratch;
use super::team::{Team, parts};
use crate::ops::cpu_math::exp::exp;
use crate::ops::cpu_math::tanh::capped;
use crate::ops::last_keys::visible_keys;
use crate::ops::mask::{KeyMask, allows, hide};
use crate::ops::{KvBlocks, LastKeys, PagedShape, PagedSpan};
use crate::tensor::Tensor;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{allocate_with, edit, tensor, view};
use crate::{EngineError, Result};

/// Queries of a task, if a key head has that few query heads: they read each block once.
const TASK_QUERIES: usize = 24;

/// Returns the indexes in a span's list of the blocks that hold `positions`.
fn blocks_of(positions: Range<usize>) -> Range<usize> {
    positions.start / KV_BLOCK_TOKENS..positions.end.div_ceil(KV_BLOCK_TOKENS)
}

/// Returns the offset of a head of a block in the cache.
fn head_start(shape: &PagedShape<'_>, block: usize, head: usize) -> usize {
    (block * shape.kv_heads + head) * KV_BLOCK_TOKENS * shape.head_dim
}

/// Returns the bytes from the start of one slice to that of another.
fn distance(from: &[f32], to: &[f32]) -> isize {
    to.as_ptr().addr().wrapping_sub(from.as_ptr().addr()) as isize
}

/// Checks that the spans cover `rows` rows and use only the `blocks` blocks of the cache.
fn check(shape: &PagedShape<'_>, rows: usize, blocks: usize) -> Result<()> {
    let sizes = [shape.heads, shape.kv_heads, shape.head_dim, shape.window.unwrap_or(1)];
    if sizes.contains(&0) || !shape.heads.is_multiple_of(shape.kv_heads) {
        let why = format!("heads, key heads, head size and window {sizes:?} do not fit");
        return Err(EngineError::internal(why));
    }
    let mut next = 0;
    for span in shape.spans {
        let first = visible_keys(None, span.rows.start, span.position, shape.window).start;
        let read = span.blocks.get(blocks_of(first..span.keys()));
        let known = read.is_some_and(|read| read.iter().all(|block| (*block as usize) < blocks));
        if span.rows.start != next || !known {
            let why = format!("{span:?}, expected rows from {next} on and blocks below {blocks}");
            return Err(EngineError::internal(why));
        }
        next += span.rows.len();
    }
    if next != rows {
        return Err(EngineError::internal(format!("spans of {next} rows, expected {rows}")));
    }
    Ok(())
}

/// Writes the rows of `new` to `cache`, with the given distances between tokens and between the
/// elements of a head.
fn append(
    team: &Team,
    shape: &PagedShape<'_>,
    new: &[f32],
    cache: &mut [f32],
    strides: [usize; 2],
) {
    let (size, cache) = (shape.head_dim, Grid::new(cache, 0));
    team.run(shape.kv_heads, &|head| {
        for span in shape.spans {
            for (row, position) in span.rows.clone().zip(span.position..) {
                let (block, place) = span.locate(position);
                let start = head_start(shape, block, head);
                // SAFETY: the block was checked, and each task writes another head.
                let to = unsafe { cache.slice(0, start, KV_BLOCK_TOKENS * size) };
                let from = &new[(row * shape.kv_heads + head) * size..][..size];
                for (element, value) in from.iter().enumerate() {
                    to[place * strides[0] + element * strides[1]] = *value;
                }
            }
        }
    });
}

simd_dispatch! {
    /// Replaces dot products by the numerators of their softmax, and returns the denominator.
    /// `mask` has a row of a mask and the key of the first score.
    fn exponentiate(
        scores: &mut [f32],
        scale: f32,
        cap: Option<f32>,
        sink: Option<f32>,
        mask: Option<(&[u32], usize)>,
    ) -> f32 {
        const LANES: usize = 16;
        for score in &mut *scores {
            *score *= scale;
        }
        if let Some(cap) = cap {
            for score in &mut *scores {
                *score = capped(*score, cap);
            }
        }
        if let Some((row, first)) = mask {
            hide(scores, row, first, f32::NEG_INFINITY);
        }
        // The last lanes are filled with scores that count for nothing.
        let (whole, rest) = scores.as_chunks_mut::<LANES>();
        let mut last = [[f32::NEG_INFINITY; LANES]];
        last[0][..rest.len()].copy_from_slice(rest);
        let mut lanes = last[0];
        for scores in &*whole {
            for (most, score) in lanes.iter_mut().zip(scores) {
                *most = if *score > *most { *score } else { *most };
            }
        }
        let most = lanes.iter().fold(f32::NEG_INFINITY, |a, b| if *b > a { *b } else { a });
        let mut sums = [0.0; LANES];
        for part in [whole, &mut last] {
            for score in part.as_flattened_mut() {
                *score = exp(*score - most);
            }
            for scores in &*part {
                for (sum, score) in sums.iter_mut().zip(scores) {
                    *sum += score;
                }
            }
        }
        rest.copy_from_slice(&last[0][..rest.len()]);
        sums.iter().sum::<f32>() + sink.map_or(0.0, |sink| exp(sink - most))
    }
}

/// Some rows of a span, and a key head with all its query heads.
struct Task<'a> {
    span: &'a PagedSpan<'a>,
    rows: Range<usize>,
    head: usize,
}

/// The operands of all tasks.
struct Attention<'a> {
    kernels: &'a Kernels,
    shape: &'a PagedShape<'a>,
    q: &'a [f32],
    keys: &'a [f32],
    values: &'a [f32],
    sinks: Option<&'a [f32]>,
    last: Option<&'a LastKeys>,
    mask: Option<KeyMask>,
    out: Grid<'a>,
}

impl Attention<'_> {
    /// # Safety
    /// No other task may have the same row and head.
    unsafe fn run(&self, Task { span, rows, head }: &Task<'_>) {
        let (shape, size) = (self.shape, self.shape.head_dim);
        let group = shape.heads / shape.kv_heads;
        let (count, position) = (rows.len() * group, span.position + rows.start - span.rows.start);
        let visible =
            |row: usize| visible_keys(self.last, rows.start + row, position + row, shape.window);
        let end = visible(rows.len() - 1).end;
        let blocks = blocks_of(visible(0).start..end);
        let (origin, stride) = (blocks.start * KV_BLOCK_TOKENS, blocks.len() * KV_BLOCK_TOKENS);
        let blocks = &span.blocks[blocks];
        // Columns of the scores that a row of the task attends to.
        let columns = |row: usize| {
            let positions = visible(row);
            positions.start - origin..positions.end - origin
        };
        let start = |index: usize| head_start(shape, blocks[index % blocks.len()] as usize, *head);
        // Blocks of which the mask leaves no key to any row are not read.
        let is_read = |index: &usize| {
            let Some(mask) = &self.mask else { return true };
            let keys = (origin + index * KV_BLOCK_TOKENS..end).take(KV_BLOCK_TOKENS);
            rows.clone().any(|row| keys.clone().any(|key| allows(mask.row(row), key)))
        };
        let block_size = KV_BLOCK_TOKENS * size;
        with_scratch(count * (stride + 2 * size + 1), |scratch| {
            let (scores, scratch) = scratch.split_at_mut(count * stride);
            let (sums, scratch) = scratch.split_at_mut(count * size);
            let (queries, totals) = scratch.split_at_mut(count * size);
            for (row, to) in rows.clone().zip(queries.chunks_exact_mut(group * size)) {
                to.copy_from_slice(
                    &self.q[(row * shape.heads + head * group) * size..][..to.len()],
                );
            }
            scores.fill(0.0);
            sums.fill(0.0);

            // Stale keys give scores in columns that no row reads.
            for index in (0..blocks.len()).filter(is_read) {
                let m = &self.keys[start(index)..][..block_size];
                let mix = Mix {
                    c: queries,
                    c_stride: size,
                    m,
                    rows: count,
                    columns: KV_BLOCK_TOKENS,
                    ahead: [
                        distance(m, &self.keys[start(index + 1)..]),
                        distance(m, &self.values[start(index)..]),
                    ],
                };
                let to = Grid::new(scores, stride).part(0, index * KV_BLOCK_TOKENS);
                // SAFETY: `scores` has `count` rows with columns for all blocks.
                unsafe { (self.kernels.mix)(&mix, to) };
            }
            let (scale, cap) = (shape.scale as f32, shape.soft_cap.map(|cap| cap as f32));
            for (query, scores) in scores.chunks_exact_mut(stride).enumerate() {
                let sink = self.sinks.map(|sinks| sinks[head * group + query % group]);
                let (row, columns) = (rows.start + query / group, columns(query / group));
                let mask = self.mask.as_ref().map(|mask| (mask.row(row), origin + columns.start));
                totals[query] = exponentiate(&mut scores[columns], scale, cap, sink, mask);
            }

            for index in (0..blocks.len()).filter(is_read) {
                let first = index * KV_BLOCK_TOKENS;
                let next = distance(&self.values[start(index)..], &self.values[start(index + 1)..]);
                let tokens = |row: usize| {
                    let clamp = |column: usize| column.saturating_sub(first).min(KV_BLOCK_TOKENS);
                    clamp(columns(row).start)..clamp(columns(row).end)
                };
                // Rows go one by one through a block of which they see different tokens.
                let together = if tokens(0) == tokens(rows.len() - 1) { rows.len() } else { 1 };
                for row in (0..rows.len()).step_by(together) {
                    let tokens = tokens(row);
                    let mix = Mix {
                        c: &scores[row * group * stride + first + tokens.start..],
                        c_stride: stride,
                        m: &self.values[start(index)..][tokens.start * size..tokens.end * size],
                        rows: together * group,
                        columns: size,
                        ahead: [next; 2],
                    };
                    // SAFETY: `sums` has a row for each query.
                    unsafe { (self.kernels.mix)(&mix, Grid::new(sums, size).part(row * group, 0)) };
                }
            }
            for (query, (sums, total)) in sums.chunks_exact(size).zip(&*totals).enumerate() {
                let (row, head) = (rows.start + query / group, head * group + query % group);
                // SAFETY: guaranteed by the caller.
                let out = unsafe { self.out.slice(row, head * size, size) };
                out.iter_mut().zip(sums).for_each(|(out, sum)| *out = sum / total);
            }
        });
    }
}

/// See [`DecodeOps::paged_attention`](crate::ops::DecodeOps::paged_attention).
pub(super) fn paged_attention(
    kernels: &Kernels,
    team: &Team,
    [q, k, v]: [&Tensor; 3],
    cache: &KvBlocks,
    shape: &PagedShape<'_>,
    last: Option<&LastKeys>,
) -> Result<Tensor> {
    let (rows, blocks) = (q.dim(0)?, cache.keys.dim(0)?);
    check(shape, rows, blocks)?;
    let [width, kv_width] = [shape.heads, shape.kv_heads].map(|heads| heads * shape.head_dim);
    let q = shaped("queries", q, &[rows, width])?;
    let sinks = shape.sinks.map(|sinks| shaped("sinks", sinks, &[shape.heads])).transpose()?;
    let mask = shape.read_mask(rows)?;
    let layouts = [[1, KV_BLOCK_TOKENS], [shape.head_dim, 1]];
    for ((new, cache), strides) in [(k, &cache.keys), (v, &cache.values)].into_iter().zip(layouts) {
        let new = shaped("keys or values", new, &[rows, kv_width])?;
        shaped("a cache", cache, &[blocks, KV_BLOCK_TOKENS * kv_width])?;
        edit(cache, |cache| append(team, shape, &new, cache, strides))?;
    }

    let task_rows = (TASK_QUERIES * shape.kv_heads / shape.heads).max(1);
    let mut tasks = Vec::new();
    for head in 0..shape.kv_heads {
        for span in shape.spans {
            let rows = parts(span.rows.clone(), task_rows);
            tasks.extend(rows.map(|rows| Task { span, rows, head }));
        }
    }
    let (keys, values) = (view(&cache.keys)?, view(&cache.values)?);
    let (out, ()) = allocate_with(rows * width, |out| {
        let out = Grid::new(out, width);
        let (keys, values, sinks) = (&*keys, &*values, sinks.as_deref());
        let attention = Attention { kernels, shape, q: &q, keys, values, sinks, last, mask, out };
        // SAFETY: the spans do not overlap, so the tasks differ in their rows or their head.
        team.run(tasks.len(), &|task| unsafe { attention.run(&tasks[task]) });
    });
    tensor(out, &[rows, width])
}
