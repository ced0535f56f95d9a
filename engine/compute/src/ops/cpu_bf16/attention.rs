//! Attention whose five GEMMs have bf16 inputs (FlashAttention-2, arXiv 2307.08691).
//!
//! Tasks, parts and masks are those of the f32 backend. A part packs its keys and values once and
//! processes queries and keys in tiles. The gradients of keys and values are accumulated
//! transposed, dVᵀ = dOᵀ·P and dKᵀ = Qᵀ·dS, and transposed once at the end. The score matrices P
//! and dS are therefore never transposed.

use std::ops::Range;
use std::sync::Arc;

use crate::tensor::Tensor;
use half::bf16;
use rayon::prelude::*;

use super::kernel::{COLUMNS, depth_step};
use super::pack;
use super::panels::{Panels, Rows};
use crate::Result;
use crate::ops::cpu_f32::attention::{Task, gradients, outputs};
use crate::ops::cpu_math::add::add_assign;
use crate::ops::cpu_math::exp::exp;
use crate::ops::cpu_math::tanh::{capped, derivative};
use crate::ops::reduce::max;
use crate::ops::{AttentionShape, LastKeys};
use crate::tensor::element::Element;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{allocate_with, downcast, view, view_as};

/// Scores per tile; with their gradients they fit in the L2 cache.
const TILE: usize = 48 << 10;
/// Largest number of keys per tile; with their values they fit in the L2 cache too.
const TILE_KEYS: usize = 512;
/// Largest number of rows per tile.
const TILE_ROWS: usize = 192;

/// Queries of one tile, and the keys they attend to.
struct Tile {
    tokens: Range<usize>,
    rows: usize,
    keys: Range<usize>,
}

/// Splits the queries of a task into ranges of tokens.
fn runs(task: &Task) -> impl Iterator<Item = Range<usize>> {
    let keys = task.span.keys().min(task.window).clamp(1, TILE_KEYS);
    let tokens = ((TILE / keys).min(TILE_ROWS) / task.group).max(1);
    let queries = task.queries();
    (0..queries).step_by(tokens).map(move |from| from..(from + tokens).min(queries))
}

/// Splits all keys into ranges of similar length that start at whole panels.
fn key_runs(task: &Task) -> impl Iterator<Item = Range<usize>> + Clone {
    let all = task.span.keys();
    let run = all.div_ceil(all.div_ceil(TILE_KEYS).max(1)).next_multiple_of(COLUMNS);
    (0..all).step_by(run).map(move |from| from..(from + run).min(all))
}

impl Tile {
    /// Returns `None` if `tokens` attend to none of `keys`.
    fn of(task: &Task, tokens: Range<usize>, keys: &Range<usize>) -> Option<Self> {
        // Rounded down to a whole panel.
        let first = task.visible_keys(tokens.start).start / COLUMNS * COLUMNS;
        let seen = keys.start.max(first)..keys.end.min(task.visible_keys(tokens.end - 1).end);
        let rows = tokens.len() * task.group;
        (!seen.is_empty()).then_some(Self { tokens, rows, keys: seen })
    }

    /// Returns the keys of the tile that row `row` attends to.
    fn visible_keys(&self, task: &Task, row: usize) -> Range<usize> {
        let Range { start, end } = task.visible_keys(self.tokens.start + row / task.group);
        let within = |key: usize| key.clamp(self.keys.start, self.keys.end) - self.keys.start;
        within(start)..within(end)
    }

    /// Returns the length of a row of scores: the number of keys, padded to a multiple of [`depth_step`].
    fn width(&self) -> usize {
        self.keys.len().next_multiple_of(depth_step())
    }

    /// Returns the keys with the same padding.
    fn depths(&self) -> Range<usize> {
        self.keys.start..self.keys.start + self.width()
    }

    /// Returns the tile's rows of a query tensor: `[rows, head_dim]`.
    fn gather(&self, task: &Task, all: &[bf16], heads: usize) -> Vec<bf16> {
        let (width, stride) = (task.width(), heads * task.head_dim);
        let at = |t: usize| (task.span.q.start + t) * stride + task.kv_head * width;
        pack::gather(all, width, self.tokens.clone().map(at))
    }
}

/// Returns the task's head of a key or value tensor: `[keys, head_dim]`.
fn head(task: &Task, all: &[bf16], kv_heads: usize) -> Vec<bf16> {
    let (width, stride) = (task.head_dim, kv_heads * task.head_dim);
    pack::gather(all, width, task.span.key_rows().map(|t| t * stride + task.kv_head * width))
}

/// Returns the number of key rows with the zero rows that pad the last tile.
fn padded_rows(task: &Task) -> usize {
    task.span.keys() + depth_step()
}

simd_dispatch! {
    fn cap_all(scores: &mut [f32], scale: f32, cap: f32) {
        scores.iter_mut().for_each(|x| *x = capped(*x * scale, cap) / scale);
    }
}

simd_dispatch! {
    /// Writes `e^(scale · x − most)` to `p` and returns the sum.
    fn exponentials(p: &mut [bf16], scores: &[f32], scale: f32, most: f32) -> f32 {
        let mut sums = [0.0f32; 16];
        let mut sixteen = |to: &mut [bf16; 16], x: &[f32; 16]| {
            for i in 0..16 {
                let e = exp(x[i] * scale - most);
                sums[i] += e;
                to[i] = bf16::downcast(e);
            }
        };
        let (whole, rest) = scores.as_chunks::<16>();
        let (to, to_rest) = p.as_chunks_mut::<16>();
        to.iter_mut().zip(whole).for_each(|(to, x)| sixteen(to, x));
        // The remainder is padded with −∞, whose exponential is 0.
        if !rest.is_empty() {
            let (mut last, mut to_last) = ([f32::NEG_INFINITY; 16], [bf16::ZERO; 16]);
            last[..rest.len()].copy_from_slice(rest);
            sixteen(&mut to_last, &last);
            to_rest.copy_from_slice(&to_last[..rest.len()]);
        }
        sums.iter().sum()
    }
}

simd_dispatch! {
    fn shrink(to: &mut [bf16], from: &[f32], factor: f32) {
        to.iter_mut().zip(from).for_each(|(to, from)| *to = bf16::downcast(from * factor));
    }
}

/// Returns the output, in the dtype of activations, and the log-sum-exp.
pub(crate) fn forward(
    q: &Tensor,
    k: &Tensor,
    v: &Tensor,
    shape: &AttentionShape<'_>,
    last: Option<&Arc<LastKeys>>,
) -> Result<(Tensor, Tensor)> {
    let (elements, k, v) = (view_as::<bf16>(q)?, view_as::<bf16>(k)?, view_as::<bf16>(v)?);
    let (elements, k, v) = (&*elements, &*k, &*v);
    outputs(q, shape, last, |task| Ok(forward_one(task, elements, k, v, shape)))
}

fn forward_one(
    task: &Task,
    q: &[bf16],
    k: &[bf16],
    v: &[bf16],
    shape: &AttentionShape<'_>,
) -> (Vec<bf16>, Vec<f32>) {
    let (dim, scale) = (task.head_dim, shape.scale as f32);
    let (mut keys, mut values) = (Panels::default(), Panels::default());
    keys.pack_columns(&head(task, k, shape.kv_heads), dim);
    values.pack_rows(&head(task, v, shape.kv_heads), (dim, padded_rows(task)), &(0..dim));
    let mut out = vec![bf16::ZERO; task.queries() * task.width()];
    let mut lse = Vec::with_capacity(task.queries() * task.group);
    let (mut scores, mut p, mut rows_out) = (Vec::new(), Vec::new(), Vec::new());
    for tokens in runs(task) {
        let rows = tokens.len() * task.group;
        // The largest scaled score of each row so far, and the sum of the exponentials relative to
        // it.
        let (mut most, mut sums) = (vec![f32::NEG_INFINITY; rows], vec![0.0; rows]);
        rows_out.resize(rows * dim, 0.0);
        let mut first = true;
        for tile in key_runs(task).filter_map(|keys| Tile::of(task, tokens.clone(), &keys)) {
            let width = tile.width();
            let q = tile.gather(task, q, shape.heads);
            scores.resize(rows * width, 0.0);
            let left = Rows { elements: &q, stride: dim, count: rows };
            keys.matmul(left, (tile.keys.clone(), 0..dim), (&mut scores, width), false);
            p.clear();
            p.resize(rows * width, bf16::ZERO);
            let each = scores.chunks_exact_mut(width).zip(p.chunks_exact_mut(width));
            for (row, (scores, p)) in each.enumerate() {
                let seen = tile.visible_keys(task, row);
                if seen.is_empty() {
                    continue;
                }
                let scores = &mut scores[seen.clone()];
                if let Some(cap) = shape.soft_cap {
                    cap_all(scores, scale, cap as f32);
                }
                let t = tile.tokens.start + row / task.group;
                task.hide(t, tile.keys.start + seen.start, scores, f32::NEG_INFINITY);
                let larger = most[row].max(max(scores) * scale);
                // The mask has left no key so far.
                if shape.mask.is_some() && larger == f32::NEG_INFINITY {
                    continue;
                }
                let factor = (most[row] - larger).exp();
                if !first && factor < 1.0 {
                    let so_far = &mut rows_out[row * dim..(row + 1) * dim];
                    so_far.iter_mut().for_each(|x| *x *= factor);
                    sums[row] *= factor;
                }
                most[row] = larger;
                sums[row] += exponentials(&mut p[seen], scores, scale, larger);
            }
            let left = Rows { elements: &p, stride: width, count: rows };
            values.matmul(left, (0..dim, tile.depths()), (&mut rows_out, dim), !first);
            first = false;
        }
        let to = out[tokens.start * task.width()..].chunks_exact_mut(dim);
        for ((to, from), sum) in to.zip(rows_out.chunks_exact(dim)).zip(&sums) {
            shrink(to, from, 1.0 / sum);
        }
        lse.extend(most.iter().zip(&sums).map(|(most, sum)| most + sum.ln()));
    }
    (out, lse)
}

simd_dispatch! {
    /// Processes one row: replaces the scores by P = e^(s − lse) and dP by dS = P ∘ (dP − Σ
    /// dout · out) · scale. With a soft cap dS is also multiplied by the derivative of the cap.
    fn softmax_backward(
        scores: &mut [f32],
        dp: &mut [f32],
        dout: &[bf16],
        out: &[bf16],
        lse: f32,
        scale: f32,
        cap: Option<f32>,
    ) {
        let delta: f32 = dout.iter().zip(out).map(|(a, b)| a.upcast() * b.upcast()).sum();
        match cap {
            None => {
                for (s, dp) in scores.iter_mut().zip(dp) {
                    *s = exp(*s * scale - lse);
                    *dp = *s * (*dp - delta) * scale;
                }
            }
            Some(cap) => {
                for (s, dp) in scores.iter_mut().zip(dp) {
                    let x = capped(*s * scale, cap);
                    *s = exp(x - lse);
                    *dp = *s * (*dp - delta) * derivative(x, cap) * scale;
                }
            }
        }
    }
}

/// Inputs of the backward pass, read row by row.
struct BackwardInputs<'a> {
    dout: &'a [bf16],
    q: &'a [bf16],
    k: &'a [bf16],
    v: &'a [bf16],
    out: &'a [bf16],
    lse: &'a [f32],
}

/// Returns the gradients for `q`, `k` and `v` in the dtype of activations.
pub(crate) fn backward(
    dout: &Tensor,
    (q, k, v): (&Tensor, &Tensor, &Tensor),
    out: &Tensor,
    lse: &Tensor,
    shape: &AttentionShape<'_>,
    last: Option<&Arc<LastKeys>>,
) -> Result<(Tensor, Tensor, Tensor)> {
    let (dout, out, lse) = (view_as(dout)?, view_as(out)?, view(lse)?);
    let (q_numbers, k_numbers, v) = (view_as(q)?, view_as(k)?, view_as(v)?);
    let given =
        BackwardInputs { dout: &dout, q: &q_numbers, k: &k_numbers, v: &v, out: &out, lse: &lse };
    gradients(q, k, shape, last, |task| Ok(backward_one(task, &given, shape)))
}

fn backward_one(
    task: &Task,
    given: &BackwardInputs<'_>,
    shape: &AttentionShape<'_>,
) -> [Vec<bf16>; 3] {
    let parts = task.parts();
    let mut parts: Vec<_> = parts
        .par_iter()
        .map(|part| (part.span.keys(), backward_part(part, given, shape)))
        .collect();
    // The last part attends to all keys.
    let Some((all, mut whole)) = parts.pop() else { return Default::default() };
    let mut dq = Vec::with_capacity(task.queries() * task.width());
    for (keys, part) in parts {
        dq.extend(part.dq);
        for (sum, more) in [(&mut whole.dk, part.dk), (&mut whole.dv, part.dv)] {
            let rows = sum.chunks_exact_mut(all).zip(more.chunks_exact(keys));
            rows.for_each(|(sum, more)| add_assign(&mut sum[..keys], more));
        }
    }
    dq.extend(whole.dq);
    let back = |sum: &[f32]| {
        let (rounded, ()) = allocate_with(sum.len(), |to| downcast(to, sum));
        transpose_padded(&rounded, all, task.head_dim)
    };
    [dq, back(&whole.dk), back(&whole.dv)]
}

/// Gradients from the queries of one part.
struct Part {
    /// `[queries, group · head_dim]`.
    dq: Vec<bf16>,
    /// `[head_dim, keys]`, like `dv`.
    dk: Vec<f32>,
    dv: Vec<f32>,
}

/// Loops over keys in the outer and over queries in the inner loop. The gradients of a range of
/// keys then stay in the L2 cache.
fn backward_part(task: &Task, given: &BackwardInputs<'_>, shape: &AttentionShape<'_>) -> Part {
    let (dim, scale) = (task.head_dim, shape.scale as f32);
    let cap = shape.soft_cap.map(|cap| cap as f32);
    let (key, value) = (head(task, given.k, shape.kv_heads), head(task, given.v, shape.kv_heads));
    let [mut k_columns, mut k_rows, mut v_columns] = [(); 3].map(|()| Panels::default());
    k_columns.pack_columns(&key, dim);
    k_rows.pack_rows(&key, (dim, padded_rows(task)), &(0..dim));
    v_columns.pack_columns(&value, dim);
    let all = task.span.keys();
    let mut dq = vec![0f32; task.queries() * task.width()];
    // Transposed: `[dim, keys]`.
    let (mut dk, mut dv) = (vec![0f32; dim * all], vec![0f32; dim * all]);
    let (mut scores, mut dp, mut ds) = (Vec::new(), Vec::new(), Vec::new());
    let mut square = Panels::default();
    let tiles = key_runs(task)
        .flat_map(|keys| runs(task).filter_map(move |tokens| Tile::of(task, tokens, &keys)));
    for tile in tiles {
        let (width, rows) = (tile.width(), tile.rows);
        let [q, dout, out] =
            [given.q, given.dout, given.out].map(|all| tile.gather(task, all, shape.heads));
        scores.resize(rows * width, 0.0);
        dp.resize(rows * width, 0.0);
        let of = |elements| Rows { elements, stride: dim, count: rows };
        let place = || (tile.keys.clone(), 0..dim);
        k_columns.matmul(of(&q), place(), (&mut scores, width), false);
        v_columns.matmul(of(&dout), place(), (&mut dp, width), false);
        let each = scores.chunks_exact_mut(width).zip(dp.chunks_exact_mut(width));
        for (row, (scores, dp)) in each.enumerate() {
            let (t, h) = (tile.tokens.start + row / task.group, row % task.group);
            let at = (task.span.q.start + t) * shape.heads + task.kv_head * task.group + h;
            let seen = tile.visible_keys(task, row);
            for unseen in [0..seen.start, seen.end..width] {
                scores[unseen.clone()].fill(0.0);
                dp[unseen].fill(0.0);
            }
            let elements = row * dim..(row + 1) * dim;
            let (dout, out) = (&dout[elements.clone()], &out[elements]);
            let first = tile.keys.start + seen.start;
            let (scores, dp) = (&mut scores[seen.clone()], &mut dp[seen]);
            softmax_backward(scores, dp, dout, out, given.lse[at], scale, cap);
            task.hide(t, first, scores, 0.0);
            task.hide(t, first, dp, 0.0);
        }
        ds.resize(rows * width, bf16::ZERO);
        downcast(&mut ds, &dp);
        let left = Rows { elements: &ds, stride: width, count: rows };
        let to = &mut dq[tile.tokens.start * task.width()..];
        k_rows.matmul(left, (0..dim, tile.depths()), (to, dim), true);
        // The rows of a transposed tile are padded too.
        let depth = rows.next_multiple_of(depth_step());
        for (square_of, left, sum) in [(&scores, dout, &mut dv), (&dp, q, &mut dk)] {
            square.pack_rows(square_of, (width, depth), &(0..tile.keys.len()));
            let left = transpose_padded(&left, dim, depth);
            let left = Rows { elements: &left, stride: depth, count: dim };
            let to = (&mut sum[tile.keys.start..], all);
            square.matmul(left, (0..tile.keys.len(), 0..depth), to, true);
        }
    }
    let (dq, ()) = allocate_with(dq.len(), |to| downcast(to, &dq));
    Part { dq, dk, dv }
}

/// Returns `xᵀ` for rows of `width` elements, each row of the result padded with zeros to `depth`.
fn transpose_padded(x: &[bf16], width: usize, depth: usize) -> Vec<bf16> {
    allocate_with(width * depth, |out| pack::transposed(out, x, (width, 0..width), depth)).0
}

#[cfg(test)]
mod tests {
    use crate::tensor::Device;

    use super::super::{to_bf16, to_f32};
    use super::*;
    use crate::ops::Span;
    use crate::ops::cpu_f32::attention as twin;
    use crate::quant::absmax;

    fn waves(rows: usize, width: usize, phase: f32) -> Tensor {
        let wave = |i: usize| ((i * i % 1013) as f32 * 0.03 + i as f32 * 0.7 + phase).sin();
        let elements: Vec<f32> = (0..rows * width).map(wave).collect();
        to_bf16(&Tensor::from_vec(elements, (rows, width), &Device::Cpu).unwrap()).unwrap()
    }

    fn near(found: &Tensor, expected: &Tensor, limit: f32) {
        let found = to_f32(found).unwrap();
        let (found, expected) = (view(&found).unwrap(), view(expected).unwrap());
        let most = absmax(&expected);
        for (i, (found, expected)) in found.iter().zip(expected.iter()).enumerate() {
            assert!((found - expected).abs() < limit * most, "{i}: {found} {expected} of {most}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn it_is_the_portable_twin_to_the_precision_of_its_numbers() {
        let spans = [Span::causal(0..130), Span::causal(130..137)];
        let cached = [Span { q: 0..3, prefix: 0..0, k: 0..60 }];
        let shared = [Span::causal(0..130), Span { prefix: 0..101, ..Span::causal(130..177) }];
        let parts = [Span::causal(0..1100), Span { prefix: 0..701, ..Span::causal(1100..1107) }];
        for (spans, window, soft_cap, head_dim) in [
            (&spans[..], None, None, 64),
            (&spans[..], Some(50), None, 20),
            (&spans[..], None, Some(3.0), 16),
            (&cached[..], Some(58), None, 16),
            (&shared[..], None, None, 64),
            (&shared[..], Some(50), None, 20),
            (&parts[..], None, None, 16),
            (&parts[..], Some(600), Some(3.0), 16),
        ] {
            let (queries, keys) = (spans.last().unwrap().q.end, spans.last().unwrap().k.end);
            let (heads, kv_heads) = (6, 2);
            let scale = 1.0 / (head_dim as f64).sqrt();
            let shape = AttentionShape {
                heads,
                kv_heads,
                head_dim,
                spans,
                window,
                scale,
                soft_cap,
                mask: None,
            };
            let q = waves(queries, heads * head_dim, 0.0);
            let k = waves(keys, kv_heads * head_dim, 1.0);
            let v = waves(keys, kv_heads * head_dim, 2.0);
            let dout = waves(queries, heads * head_dim, 3.0);
            let [wq, wk, wv, wdout] = [&q, &k, &v, &dout].map(|t| to_f32(t).unwrap());
            let (out, lse) = forward(&q, &k, &v, &shape, None).unwrap();
            let (twin_out, twin_lse) = twin::forward(&wq, &wk, &wv, &shape, None).unwrap();
            near(&out, &twin_out, 1e-2);
            near(&lse, &twin_lse, 1e-5);
            let (dq, dk, dv) = backward(&dout, (&q, &k, &v), &out, &lse, &shape, None).unwrap();
            let expected =
                twin::backward(&wdout, (&wq, &wk, &wv), &twin_out, &twin_lse, &shape, None)
                    .unwrap();
            near(&dq, &expected.0, 2e-2);
            near(&dk, &expected.1, 2e-2);
            near(&dv, &expected.2, 1e-2);
        }
    }
}
