//! Attention with grouped queries over concatenated examples (FlashAttention-2, arXiv 2307.08691):
//! causal, or up to given [`LastKeys`].
//!
//! One task is one example and one key head with the query heads that share it. A task processes
//! its queries in tiles. Only the scores of one tile exist at a time, so memory grows linearly with
//! the length. With a sliding window time does too. The rows of a tile are (token, head) pairs, in
//! the order of the tensors.

use std::ops::Range;
use std::sync::Arc;

use crate::tensor::Tensor;
use rayon::prelude::*;

use super::matmul::{Cores, matmul};
use crate::Result;
use crate::ops::cpu_math::add::add_assign;
use crate::ops::cpu_math::exp::exp;
use crate::ops::cpu_math::tanh::{capped, derivative};
use crate::ops::last_keys::visible_keys;
use crate::ops::mask::{KeyMask, hide};
use crate::ops::reduce::max;
use crate::ops::{AttentionShape, LastKeys, Span};
use crate::tensor::element::Element;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{edit, tensor, view};

/// Rows of a tile; with 512 keys a tile fits in the L2 cache.
const TILE_ROWS: usize = 192;
/// Smallest number of queries in a part, except for the last one.
const PART: usize = 1024;
/// Largest number of parts of a task. Several parts let cores share one long example, but each
/// needs gradients for all keys it attends to.
const PARTS: usize = 4;

/// An example (or a part of one) and a key head, with their position in the tensors.
pub(crate) struct Task {
    pub(crate) span: Span,
    /// Number of the first query's own key. The keys of a part may go beyond those of its queries.
    position: usize,
    pub(crate) kv_head: usize,
    pub(crate) group: usize,
    pub(crate) head_dim: usize,
    pub(crate) window: usize,
    last: Option<Arc<LastKeys>>,
    mask: Option<Arc<KeyMask>>,
}

impl Task {
    fn all(
        shape: &AttentionShape<'_>,
        last: Option<&Arc<LastKeys>>,
        queries: usize,
    ) -> Result<Vec<Self>> {
        let read = |mask| KeyMask::read(mask, queries, shape.spans.iter().map(Span::keys));
        let mask = &shape.mask.map(read).transpose()?.map(Arc::new);
        let group = shape.heads / shape.kv_heads;
        let tasks = |span| {
            (0..shape.kv_heads).map(move |kv_head| Self {
                span: Span::clone(span),
                position: Span::key_offset(span),
                kv_head,
                group,
                head_dim: shape.head_dim,
                window: shape.window.unwrap_or(usize::MAX),
                last: last.cloned(),
                mask: mask.clone(),
            })
        };
        Ok(shape.spans.iter().flat_map(tasks).collect())
    }

    /// Divides the task into ranges of queries, each with the keys it attends to. The division does
    /// not depend on the number of cores.
    pub(crate) fn parts(&self) -> Vec<Self> {
        let Span { q, prefix, k } = &self.span;
        let queries = q.len().div_ceil(PARTS).max(PART);
        let part = |from: usize| {
            let to = (from + queries).min(q.len());
            let span = Span {
                q: q.start + from..q.start + to,
                prefix: prefix.clone(),
                k: k.start..k.end - (self.span.keys() - self.visible_keys(to - 1).end),
            };
            let position = self.position + from;
            Self { span, position, last: self.last.clone(), mask: self.mask.clone(), ..*self }
        };
        (0..q.len()).step_by(queries).map(part).collect()
    }

    pub(crate) fn queries(&self) -> usize {
        self.span.q.len()
    }

    /// Returns the number of elements in one token's query heads.
    pub(crate) fn width(&self) -> usize {
        self.group * self.head_dim
    }

    /// Returns the keys that query `t` of the task attends to.
    pub(crate) fn visible_keys(&self, t: usize) -> Range<usize> {
        let row = self.span.q.start + t;
        visible_keys(self.last.as_deref(), row, self.position + t, Some(self.window))
    }

    /// Replaces those `scores` of query `t` by `value` whose keys the mask lacks. They start at key
    /// `first`.
    pub(crate) fn hide(&self, t: usize, first: usize, scores: &mut [f32], value: f32) {
        if let Some(mask) = &self.mask {
            hide(scores, mask.row(self.span.q.start + t), first, value);
        }
    }

    /// Iterates over tiles as `(first query, end query, keys any of them attends to)`.
    fn tiles(&self) -> impl Iterator<Item = (usize, usize, Range<usize>)> {
        let tile = (TILE_ROWS / self.group).max(1);
        let queries = self.queries();
        (0..queries).step_by(tile).map(move |from| {
            let to = (from + tile).min(queries);
            (from, to, self.visible_keys(from).start..self.visible_keys(to - 1).end)
        })
    }

    /// Returns the scores that row `row` of a tile attends to and their range in `scores`; sets the
    /// others to 0. The tile starts at query `from` and key `first`.
    fn split<'r>(
        &self,
        row: usize,
        from: usize,
        first: usize,
        scores: &'r mut [f32],
    ) -> (&'r mut [f32], Range<usize>) {
        let seen = self.visible_keys(from + row / self.group);
        let seen = seen.start - first..seen.end - first;
        scores[..seen.start].fill(0.0);
        scores[seen.end..].fill(0.0);
        (&mut scores[seen.clone()], seen)
    }

    /// Returns the tile's rows of a query tensor `[T, heads · head_dim]`, times `scale`:
    /// `[rows, head_dim]`.
    fn tile(
        &self,
        all: &[f32],
        heads: usize,
        from: usize,
        to: usize,
        scale: f32,
    ) -> Result<Tensor> {
        let (width, stride) = (self.width(), heads * self.head_dim);
        let mut rows = Vec::with_capacity((to - from) * width);
        for t in from..to {
            let row = &all[(self.span.q.start + t) * stride + self.kv_head * width..][..width];
            rows.extend(row.iter().map(|x| x * scale));
        }
        tensor(rows, &[(to - from) * self.group, self.head_dim])
    }

    /// Returns this task's head of a key or value tensor, `[keys, head_dim]`: a view, or a copy if
    /// there is a prefix.
    fn head(&self, all: &Tensor) -> Result<Tensor> {
        let head = all.narrow(1, self.kv_head * self.head_dim, self.head_dim)?;
        let rows = |rows: &Range<usize>| head.narrow(0, rows.start, rows.len());
        let Span { prefix, k, .. } = &self.span;
        Ok(if prefix.is_empty() { rows(k)? } else { Tensor::cat(&[rows(prefix)?, rows(k)?], 0)? })
    }
}

pub(crate) fn forward(
    q: &Tensor,
    k: &Tensor,
    v: &Tensor,
    shape: &AttentionShape<'_>,
    last: Option<&Arc<LastKeys>>,
) -> Result<(Tensor, Tensor)> {
    let elements = view(q)?;
    let elements = &*elements;
    outputs(q, shape, last, |task| forward_one(task, elements, k, v, shape))
}

/// Runs `of` on all tasks in parallel and assembles output and log-sum-exp.
pub(crate) fn outputs<N: Element>(
    q: &Tensor,
    shape: &AttentionShape<'_>,
    last: Option<&Arc<LastKeys>>,
    of: impl Fn(&Task) -> Result<(Vec<N>, Vec<f32>)> + Sync,
) -> Result<(Tensor, Tensor)> {
    let (tokens, width) = q.dims2()?;
    let tasks: Vec<_> = Task::all(shape, last, tokens)?.iter().flat_map(Task::parts).collect();
    let done: Vec<_> = tasks.par_iter().map(&of).collect::<Result<_>>()?;
    let (mut out, mut lse) = (vec![N::default(); tokens * width], vec![0.0; tokens * shape.heads]);
    for (task, (task_out, task_lse)) in tasks.iter().zip(&done) {
        scatter(&mut out, task_out, task.span.q.start, task.kv_head, width, task.width());
        scatter(&mut lse, task_lse, task.span.q.start, task.kv_head, shape.heads, task.group);
    }
    Ok((tensor(out, &[tokens, width])?, tensor(lse, &[tokens, shape.heads])?))
}

/// Returns the output `[queries, group · head_dim]` and the log-sum-exp `[queries, group]` of one
/// task.
fn forward_one(
    task: &Task,
    q: &[f32],
    k: &Tensor,
    v: &Tensor,
    shape: &AttentionShape<'_>,
) -> Result<(Vec<f32>, Vec<f32>)> {
    let mut out = Vec::with_capacity(task.queries() * task.width());
    let mut lse = Vec::with_capacity(task.queries() * task.group);
    let (k, v) = (task.head(k)?, task.head(v)?);
    for (from, to, keys) in task.tiles() {
        let q = task.tile(q, shape.heads, from, to, shape.scale as f32)?;
        let scores = matmul(&q, &k.narrow(0, keys.start, keys.len())?.t()?, Cores::One)?;
        edit(&scores, |scores| {
            for (r, row) in scores.chunks_exact_mut(keys.len()).enumerate() {
                let (seen, place) = task.split(r, from, keys.start, row);
                if let Some(cap) = shape.soft_cap {
                    seen.iter_mut().for_each(|x| *x = capped(*x, cap as f32));
                }
                task.hide(from + r / task.group, keys.start + place.start, seen, f32::NEG_INFINITY);
                lse.push(softmax(seen));
            }
        })?;
        let value = v.narrow(0, keys.start, keys.len())?;
        out.extend_from_slice(&view(&matmul(&scores, &value, Cores::One)?)?);
    }
    Ok((out, lse))
}

/// Adds the elements of each run of 64 in order, and then the runs in order. Several runs advance
/// together, so that an addition does not wait for the previous one.
#[inline(always)]
fn sum_of_runs(row: &[f32]) -> f32 {
    const RUN: usize = 64;
    const TOGETHER: usize = 8;
    let (groups, rest) = row.as_chunks::<{ RUN * TOGETHER }>();
    let mut total = 0f32;
    for group in groups {
        let mut sums = [0f32; TOGETHER];
        for index in 0..RUN {
            for (run, sum) in sums.iter_mut().enumerate() {
                *sum += group[run * RUN + index];
            }
        }
        total = sums.iter().fold(total, |total, sum| total + sum);
    }
    rest.chunks(RUN).fold(total, |total, run| total + run.iter().sum::<f32>())
}

simd_dispatch! {
    /// Computes the softmax in place and returns the log-sum-exp.
    fn softmax(row: &mut [f32]) -> f32 {
        let max = max(row);
        row.iter_mut().for_each(|x| *x = exp(*x - max));
        let sum = sum_of_runs(row);
        let inverse = 1.0 / sum;
        row.iter_mut().for_each(|x| *x *= inverse);
        max + sum.ln()
    }
}

simd_dispatch! {
    /// Computes `exp(x − lse)` in place.
    fn exponentials(row: &mut [f32], lse: f32) {
        row.iter_mut().for_each(|x| *x = exp(*x - lse));
    }
}

simd_dispatch! {
    /// Computes `ds = p · (ds − Σ dout · out)` in place.
    fn softmax_backward(ds: &mut [f32], p: &[f32], dout: &[f32], out: &[f32]) {
        let delta: f32 = dout.iter().zip(out).map(|(a, b)| a * b).sum();
        for (ds, p) in ds.iter_mut().zip(p) {
            *ds = p * (*ds - delta);
        }
    }
}

/// Copies one task's rows of `part` elements to their place in rows of `width` elements.
fn scatter<N: Copy>(
    all: &mut [N],
    rows: &[N],
    first: usize,
    slot: usize,
    width: usize,
    part: usize,
) {
    for (t, row) in rows.chunks_exact(part).enumerate() {
        all[(first + t) * width + slot * part..][..part].copy_from_slice(row);
    }
}

/// Adds one task's rows of a key or value gradient to their places. The keys of a prefix belong to
/// several tasks.
fn add_keys<N: Element>(all: &mut [N], rows: &[N], task: &Task, width: usize) {
    let part = task.head_dim;
    for (row, at) in rows.chunks_exact(part).zip(task.span.key_rows()) {
        add_assign(&mut all[at * width + task.kv_head * part..][..part], row);
    }
}

/// Computes, with P = exp(S − lse) and D = rowsum(dO ∘ O): dV = Pᵀ·dO, dS = P ∘ (dO·Vᵀ − D),
/// dQ = dS·K, dK = dSᵀ·Q. With a soft cap dS is multiplied by the derivative of the cap.
pub(crate) fn backward(
    dout: &Tensor,
    (q, k, v): (&Tensor, &Tensor, &Tensor),
    out: &Tensor,
    lse: &Tensor,
    shape: &AttentionShape<'_>,
    last: Option<&Arc<LastKeys>>,
) -> Result<(Tensor, Tensor, Tensor)> {
    let (dout, elements, out, lse) = (view(dout)?, view(q)?, view(out)?, view(lse)?);
    let rows = Rows { dout: &dout, q: &elements, out: &out, lse: &lse };
    gradients(q, k, shape, last, |task| {
        let parts = task.parts();
        let of = |part| backward_one(part, &rows, k, v, shape);
        let mut parts = parts.par_iter().map(of).collect::<Result<Vec<_>>>()?;
        let Some([last_dq, mut dk, mut dv]) = parts.pop() else { return Ok(Default::default()) };
        let mut dq = Vec::new();
        for [part_dq, part_dk, part_dv] in parts {
            dq.extend(part_dq);
            add_assign(&mut dk[..part_dk.len()], &part_dk);
            add_assign(&mut dv[..part_dv.len()], &part_dv);
        }
        dq.extend(last_dq);
        Ok([dq, dk, dv])
    })
}

/// Divides tasks into rounds, in order. A round has the tasks whose gradients fit into `elements`,
/// and one more for each of `threads`. Each task has its own gradients of a shared prefix, so those
/// of all tasks may be many times as large as their sum.
fn rounds(mut tasks: &[Task], elements: usize, threads: usize) -> Vec<&[Task]> {
    let mut rounds = Vec::new();
    while !tasks.is_empty() {
        let mut held = 0;
        let fitting = tasks.iter().take_while(|task| {
            held += task.queries() * task.width() + 2 * task.span.keys() * task.head_dim;
            held <= elements
        });
        let (round, rest) = tasks.split_at((fitting.count() + threads).min(tasks.len()));
        rounds.push(round);
        tasks = rest;
    }
    rounds
}

/// Runs `of` on the tasks in parallel and assembles the gradients for `q`, `k` and `v`. They are
/// added in the order of the tasks, so the result does not depend on the number of cores.
pub(crate) fn gradients<N: Element>(
    q: &Tensor,
    k: &Tensor,
    shape: &AttentionShape<'_>,
    last: Option<&Arc<LastKeys>>,
    of: impl Fn(&Task) -> Result<[Vec<N>; 3]> + Sync,
) -> Result<(Tensor, Tensor, Tensor)> {
    let ((queries, width), (keys, kv_width)) = (q.dims2()?, k.dims2()?);
    let tasks = Task::all(shape, last, queries)?;
    let sizes = [queries * width, keys * kv_width, keys * kv_width];
    let zeros = || sizes.map(|size| vec![N::default(); size]);
    // The sums are allocated after the first round has freed its buffers.
    let mut sums: Option<[Vec<N>; 3]> = None;
    for round in rounds(&tasks, sizes.iter().sum(), rayon::current_num_threads()) {
        let done: Vec<_> = round.par_iter().map(&of).collect::<Result<_>>()?;
        let [dq, dk, dv] = sums.get_or_insert_with(zeros);
        for (task, [task_dq, task_dk, task_dv]) in round.iter().zip(&done) {
            scatter(dq, task_dq, task.span.q.start, task.kv_head, width, task.width());
            add_keys(dk, task_dk, task, kv_width);
            add_keys(dv, task_dv, task, kv_width);
        }
    }
    let [dq, dk, dv] = sums.unwrap_or_else(zeros);
    let kv_shape = [keys, kv_width];
    Ok((tensor(dq, &[queries, width])?, tensor(dk, &kv_shape)?, tensor(dv, &kv_shape)?))
}

/// Inputs of the backward pass, read row by row.
struct Rows<'a> {
    dout: &'a [f32],
    q: &'a [f32],
    out: &'a [f32],
    lse: &'a [f32],
}

fn backward_one(
    task: &Task,
    rows: &Rows<'_>,
    k: &Tensor,
    v: &Tensor,
    shape: &AttentionShape<'_>,
) -> Result<[Vec<f32>; 3]> {
    let scale = shape.scale as f32;
    let cap = shape.soft_cap.map(|cap| cap as f32);
    let mut dq = Vec::with_capacity(task.queries() * task.width());
    let mut dk = vec![0.0; task.span.keys() * task.head_dim];
    let mut dv = dk.clone();
    let (k, v) = (task.head(k)?, task.head(v)?);
    for (from, to, keys) in task.tiles() {
        let q = task.tile(rows.q, shape.heads, from, to, scale)?;
        let dout = task.tile(rows.dout, shape.heads, from, to, 1.0)?;
        let out = task.tile(rows.out, shape.heads, from, to, 1.0)?;
        let [key, value] = [&k, &v].map(|all| all.narrow(0, keys.start, keys.len()));
        let (key, value) = (key?, value?);
        let width = keys.len();

        let probabilities = matmul(&q, &key.t()?, Cores::One)?;
        let mut derivatives = cap.map(|_| vec![0.0; (to - from) * task.group * width]);
        edit(&probabilities, |scores| {
            for (r, row) in scores.chunks_exact_mut(width).enumerate() {
                let (t, head) = (from + r / task.group, r % task.group);
                let at = (task.span.q.start + t) * shape.heads + task.kv_head * task.group + head;
                let (seen, place) = task.split(r, from, keys.start, row);
                let first = keys.start + place.start;
                if let (Some(cap), Some(derivatives)) = (cap, &mut derivatives) {
                    for (x, to) in seen.iter_mut().zip(&mut derivatives[r * width..][place]) {
                        *x = capped(*x, cap);
                        *to = derivative(*x, cap);
                    }
                }
                let lse = rows.lse[at];
                exponentials(seen, lse);
                task.hide(t, first, seen, 0.0);
            }
        })?;
        let reach = keys.start * task.head_dim..keys.end * task.head_dim;
        add(&mut dv[reach.clone()], &matmul(&probabilities.t()?, &dout, Cores::One)?)?;

        let dscores = matmul(&dout, &value.t()?, Cores::One)?;
        {
            let (dout, out, p) = (view(&dout)?, view(&out)?, view(&probabilities)?);
            edit(&dscores, |dscores| {
                for (r, ds) in dscores.chunks_exact_mut(width).enumerate() {
                    let head = r * task.head_dim..(r + 1) * task.head_dim;
                    softmax_backward(ds, &p[r * width..], &dout[head.clone()], &out[head]);
                    if let Some(derivatives) = &derivatives {
                        ds.iter_mut().zip(&derivatives[r * width..]).for_each(|(ds, s)| *ds *= s);
                    }
                }
            })?;
        }
        dq.extend(view(&matmul(&dscores, &key, Cores::One)?)?.iter().map(|x| x * scale));
        // `q` already includes the scale.
        add(&mut dk[reach], &matmul(&dscores.t()?, &q, Cores::One)?)?;
    }
    Ok([dq, dk, dv])
}

/// Adds the result of a GEMM to the rows it covers.
fn add(sum: &mut [f32], term: &Tensor) -> Result<()> {
    add_assign(sum, &view(term)?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn causal_task(span: Span, group: usize, window: usize) -> Task {
        let position = span.key_offset();
        Task { span, position, kv_head: 0, group, head_dim: 4, window, last: None, mask: None }
    }

    #[test]
    fn runs_that_advance_together_keep_their_bits() {
        for length in [1u16, 64, 511, 512, 1100] {
            let row: Vec<f32> = (0..length).map(|i| f32::from(i).sin().exp()).collect();
            let expected: f32 = row.chunks(64).map(|run| run.iter().sum::<f32>()).sum();
            assert_eq!(sum_of_runs(&row).to_bits(), expected.to_bits(), "{length}");
        }
    }

    #[test]
    fn window_bounds_the_keys_of_a_tile() {
        let span = Span::causal(0..10_000);
        let task = |window| causal_task(span.clone(), 2, window);
        let read = |window| -> usize { task(window).tiles().map(|(.., keys)| keys.len()).sum() };
        let tiles = task(64).tiles().count();
        assert!(read(64) <= tiles * (64 + TILE_ROWS / 2));
        assert!(read(usize::MAX) > 20 * read(64));
        assert_eq!((task(64).visible_keys(3), task(64).visible_keys(99)), (0..4, 36..100));
    }

    #[test]
    fn decoding_sees_the_same_keys_as_training() {
        let all = Span::causal(0..10);
        // Only the last query, with just the keys of its window in the cache.
        let last = Span { q: 0..1, prefix: 0..0, k: 0..4 };
        let seen = |span: &Span, t| causal_task(span.clone(), 1, 4).visible_keys(t);
        assert_eq!(seen(&all, 9), 6..10);
        assert_eq!(seen(&last, 0), 0..4);
    }

    #[test]
    fn split_tasks_attend_to_the_same_keys() {
        let span = Span { q: 5..5 + PART + 70, prefix: 2..6, k: 10..PART + 90 };
        let whole = causal_task(span, 2, 500);
        let parts = whole.parts();
        let seen =
            |task: &Task| (0..task.queries()).map(|t| task.visible_keys(t)).collect::<Vec<_>>();
        assert_eq!(parts.iter().map(Task::queries).collect::<Vec<_>>(), [PART, 70]);
        assert_eq!(parts.iter().flat_map(seen).collect::<Vec<_>>(), seen(&whole));
        assert_eq!((parts[1].span.q.start, parts[1].span.k.end), (5 + PART, whole.span.k.end));
        let long = causal_task(Span::causal(0..100 * PART), 2, 500);
        assert_eq!(long.parts().len(), PARTS);
    }

    #[test]
    fn only_a_shared_prefix_needs_several_rounds() {
        let lengths = |shared: usize| {
            let tail = |at: usize| Span { prefix: 0..shared, ..Span::causal(at..at + 1) };
            let spans = std::iter::once(Span::causal(0..100)).chain((100..110).map(tail));
            let tasks = Vec::from_iter(spans.map(|span| causal_task(span, 2, usize::MAX)));
            // A token has 8 elements of queries, and 4 each of keys and values.
            Vec::from_iter(rounds(&tasks, 110 * 16, 2).into_iter().map(<[Task]>::len))
        };
        assert_eq!(lengths(0), [11]);
        assert_eq!(lengths(99), [3, 4, 4]);
    }

    fn waves(rows: usize, width: usize, phase: f32) -> Tensor {
        let wave = |i: usize| ((i * i % 1013) as f32 * 0.03 + i as f32 * 0.7 + phase).sin();
        tensor((0..rows * width).map(wave).collect(), &[rows, width]).unwrap()
    }

    fn near(found: &Tensor, expected: &Tensor) {
        assert_eq!(found.dims(), expected.dims());
        for (found, expected) in view(found).unwrap().iter().zip(view(expected).unwrap().iter()) {
            assert!((found - expected).abs() < 1e-5, "{found} {expected}");
        }
    }

    /// Two examples with the same `shared` first tokens, whose rows are stored once or twice. The
    /// second example has one query more than a tile. An example without a prefix follows.
    #[test]
    fn a_beginning_that_two_examples_share_is_as_good_as_two() {
        let (heads, kv_heads, head_dim, shared) = (4, 2, 8, 37);
        let (first, second, alone) = (60, 37 + TILE_ROWS / 2 + 1, 5);
        let [difference, once] = [
            [
                Span::causal(0..first),
                Span::causal(first..first + second),
                Span::causal(first + second..first + second + alone),
            ],
            [
                Span::causal(0..first),
                Span { prefix: 0..shared, ..Span::causal(first..first + second - shared) },
                Span::causal(first + second - shared..first + second - shared + alone),
            ],
        ];
        // Rows of the first layout, in the order of the second.
        let rows: Vec<u32> = (0..first)
            .chain(first + shared..first + second + alone)
            .map(|row| row as u32)
            .collect();
        let rows = candle_core::Tensor::from_vec(
            rows,
            first + second + alone - shared,
            &candle_core::Device::Cpu,
        );
        let rows = rows.unwrap();
        let pick = |all: &Tensor| -> Tensor {
            all.on_cpu().unwrap().index_select(&rows, 0).unwrap().into()
        };
        // Both examples start with the same rows.
        let both = |width, phase| {
            let all = waves(first + second + alone, width, phase);
            let initial = all.narrow(0, 0, shared).unwrap();
            let rest = all.narrow(0, first + shared, second - shared + alone).unwrap();
            Tensor::cat(&[all.narrow(0, 0, first).unwrap(), initial, rest], 0).unwrap()
        };
        let (q, k, v) = (
            both(heads * head_dim, 0.0),
            both(kv_heads * head_dim, 1.0),
            both(kv_heads * head_dim, 2.0),
        );
        // The duplicated prefix gets no gradient.
        let dout = waves(first + second + alone, heads * head_dim, 3.0);
        edit(&dout, |dout| {
            dout[first * heads * head_dim..(first + shared) * heads * head_dim].fill(0.0);
        })
        .unwrap();
        for (window, soft_cap) in [(None, None), (Some(20), None), (None, Some(2.0))] {
            let shape = |spans| AttentionShape {
                heads,
                kv_heads,
                head_dim,
                spans,
                window,
                scale: 0.3,
                soft_cap,
                mask: None,
            };
            let (out, lse) = forward(&q, &k, &v, &shape(&difference), None).unwrap();
            let [once_q, once_k, once_v, once_dout] = [&q, &k, &v, &dout].map(pick);
            let found = forward(&once_q, &once_k, &once_v, &shape(&once), None).unwrap();
            near(&found.0, &pick(&out));
            near(&found.1, &pick(&lse));
            let (dq, dk, dv) =
                backward(&dout, (&q, &k, &v), &out, &lse, &shape(&difference), None).unwrap();
            let found = backward(
                &once_dout,
                (&once_q, &once_k, &once_v),
                &found.0,
                &found.1,
                &shape(&once),
                None,
            )
            .unwrap();
            near(&found.0, &pick(&dq));
            for (found, expected) in [(found.1, dk), (found.2, dv)] {
                let initial = expected.narrow(0, first, shared).unwrap();
                let sum = (expected.narrow(0, 0, shared).unwrap() + initial).unwrap();
                near(&found.narrow(0, 0, shared).unwrap(), &sum);
                let rest =
                    |all: &Tensor| all.narrow(0, shared, all.dim(0).unwrap() - shared).unwrap();
                near(&rest(&found), &rest(&pick(&expected)));
            }
        }
    }
}
