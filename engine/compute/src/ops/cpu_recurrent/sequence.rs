//! The forward and backward pass of the delta rule and of state spaces, chunk after chunk.

use std::ops::Range;

use fleetune_basics::RECURRENCE_CHUNK_TOKENS;
use rayon::prelude::*;

use super::chunk::{Decays, GroupGradients, Keys, Queries, Solved};
use super::matrix::Matrix;
use super::operands::{Gate, K, Operands, Q, V};
use super::rows::{Rows, SharedRows};
use crate::ops::cpu_decode::team::parts;
use crate::tensor::Element;

/// Most heads in a task of a state space, whose groups are too few to occupy the cores. A task of the
/// delta rule has a whole group, so that it can apply the gradient of the norms.
const STATE_SPACE_HEADS_MAX: usize = 4;

/// Some heads of one group, in one sequence.
struct Task<'a, N> {
    operands: &'a Operands<'a, N>,
    rows: Range<usize>,
    heads: Range<usize>,
}

/// The results of a task that are summed with those of other tasks.
struct PartialSums {
    /// The gradients of `A_log`, `dt_bias` and `D` of each head.
    parameters: Vec<[f64; 3]>,
    /// The gradients of a state space's `C` and `B`, `[tokens, 2, state_dim]`.
    keys: Vec<f32>,
}

/// Returns the tasks, ordered by sequence and then by head.
fn tasks<'a, N>(operands: &'a Operands<'a, N>, sequences: &[Range<usize>]) -> Vec<Task<'a, N>> {
    let heads = operands.heads;
    let all = heads.parts(if heads.delta { heads.per_group } else { STATE_SPACE_HEADS_MAX });
    let pairs = sequences.iter().flat_map(|rows| all.iter().map(move |heads| (rows, heads)));
    pairs.map(|(rows, heads)| Task { operands, rows: rows.clone(), heads: heads.clone() }).collect()
}

impl<N: Element> Task<'_, N> {
    fn chunks(&self) -> impl Iterator<Item = Range<usize>> {
        parts(self.rows.clone(), RECURRENCE_CHUNK_TOKENS)
    }

    fn zero_states(&self) -> Vec<Matrix> {
        let heads = self.operands.heads;
        self.heads.clone().map(|_| Matrix::zeros(heads.key_dim, heads.value_dim)).collect()
    }

    /// Returns [`Q`], [`K`] or [`V`] of a chunk, and the factor of each token's norm.
    fn read(&self, which: usize, chunk: &Range<usize>, head: usize) -> (Matrix, Vec<f32>) {
        let (heads, mut factors) = (self.operands.heads, Vec::with_capacity(chunk.len()));
        let width = if which == V { heads.value_dim } else { heads.key_dim };
        let read =
            |i, to: &mut [f32]| factors.push(self.operands.read(which, chunk.start + i, head, to));
        (Matrix::from_rows(chunk.len(), width, read), factors)
    }

    fn gates(&self, chunk: &Range<usize>, head: usize) -> Vec<Gate> {
        chunk.clone().map(|row| self.operands.gate(row, head)).collect()
    }

    /// Solves a chunk for each head, and advances the heads' states. The last chunk leaves no states.
    fn advance(
        &self,
        chunk: &Range<usize>,
        states: &mut Vec<Matrix>,
    ) -> (Keys, Vec<(Solved, Decays)>) {
        let keys = Keys::new(self.read(K, chunk, self.heads.start).0, self.operands.heads.delta);
        let solve = |(head, state)| {
            let decays = Decays::new(&self.gates(chunk, head));
            let solved = Solved::new(&keys, &decays, state, self.read(V, chunk, head).0);
            (solved, decays)
        };
        let heads: Vec<_> = self.heads.clone().zip(states.drain(..)).map(solve).collect();
        if chunk.end < self.rows.end {
            states.extend(heads.iter().map(|(solved, decays)| solved.next_state(&keys, decays)));
        }
        (keys, heads)
    }

    fn forward(&self, y: &SharedRows<'_, N>) {
        let (mut states, width) = (self.zero_states(), self.operands.heads.value_dim);
        for chunk in self.chunks() {
            let (keys, heads) = self.advance(&chunk, &mut states);
            let queries = Queries::new(self.read(Q, &chunk, self.heads.start).0, &keys);
            for (head, (solved, decays)) in self.heads.clone().zip(heads) {
                let mut output = solved.output(&queries, &decays);
                if let Some(skip) = self.operands.skip {
                    output.add(skip[head], &solved.errors);
                }
                for (i, row) in chunk.clone().enumerate() {
                    y.write(row, head * width, &output.row(i)[..width]);
                }
            }
        }
    }

    /// Writes the gradients of the inputs to `to`, except those that it returns a part of.
    fn backward(&self, dy: Rows<'_, N>, to: &[SharedRows<'_, N>]) -> PartialSums {
        let (heads, mut states) = (self.operands.heads, self.zero_states());
        let solve = |chunk| {
            let solved = self.advance(&chunk, &mut states).1.into_iter().map(|(solved, _)| solved);
            (chunk, solved.collect::<Vec<_>>())
        };
        let kept: Vec<_> = self.chunks().map(solve).collect();
        let (mut dstates, width) = (self.zero_states(), heads.key_dim);
        let mut sums = PartialSums {
            parameters: vec![[0.0; 3]; self.heads.len()],
            keys: vec![0.0; if heads.delta { 0 } else { self.rows.len() * 2 * width }],
        };
        for (chunk, solved) in kept.into_iter().rev() {
            let [(q, q_factors), (k, k_factors)] =
                [Q, K].map(|it| self.read(it, &chunk, self.heads.start));
            let keys = Keys::new(k, heads.delta);
            let (queries, mut group) = (Queries::new(q, &keys), GroupGradients::zeros(&keys));
            for (index, head) in self.heads.clone().enumerate() {
                let read = |i, to: &mut [f32]| dy.read(chunk.start + i, head * heads.value_dim, to);
                let dy = Matrix::from_rows(chunk.len(), heads.value_dim, read);
                let (gates, solved) = (self.gates(&chunk, head), &solved[index]);
                let inputs = (&queries, &keys, &Decays::new(&gates));
                let mut d = solved.backward(inputs, &dy, &mut dstates[index], &mut group);
                let [dlog, dbias, dskip] = &mut sums.parameters[index];
                if let Some(skip) = self.operands.skip {
                    d.v.add(skip[head], &dy);
                    *dskip += f64::from(dy.row_dots(&solved.errors).iter().sum::<f32>());
                }
                for (i, (row, gate)) in chunk.clone().zip(gates).enumerate() {
                    to[0].write(row, heads.columns(head)[V], &d.v.row(i)[..heads.value_dim]);
                    let mut dstep = self.operands.rates[head] * d.log_decay[i];
                    *dlog += f64::from(dstep * gate.step);
                    if heads.delta {
                        to[2].row(row)[head] = N::downcast(d.write[i]);
                    } else {
                        dstep += d.write[i];
                    }
                    to[1].row(row)[head] = N::downcast(dstep * gate.step_slope);
                    *dbias += f64::from(dstep * gate.step_slope);
                }
            }
            let mut gradients = group.finish(&queries, &keys);
            for (which, normed, factors) in [(Q, &queries.q, q_factors), (K, &keys.k, k_factors)] {
                for (i, row) in chunk.clone().enumerate() {
                    let d = &mut gradients[which].row_mut(i)[..width];
                    if heads.delta {
                        self.operands.norm_backward(which, &normed.row(i)[..width], factors[i], d);
                        to[0].write(row, heads.columns(self.heads.start)[which], d);
                    } else {
                        let at = (2 * (row - self.rows.start) + which) * width;
                        sums.keys[at..][..width].copy_from_slice(d);
                    }
                }
            }
        }
        sums
    }
}

pub(super) fn forward<N: Element>(
    operands: &Operands<'_, N>,
    sequences: &[Range<usize>],
    y: &SharedRows<'_, N>,
) {
    tasks(operands, sequences).par_iter().with_max_len(1).for_each(|task| task.forward(y));
}

/// Writes the gradients of the inputs to `to`, and returns those of `A_log`, `dt_bias` and `D`.
pub(super) fn backward<N: Element>(
    operands: &Operands<'_, N>,
    sequences: &[Range<usize>],
    dy: Rows<'_, N>,
    to: &[SharedRows<'_, N>],
) -> Vec<Vec<f32>> {
    let (heads, tasks) = (operands.heads, tasks(operands, sequences));
    let done: Vec<_> =
        tasks.par_iter().with_max_len(1).map(|task| (task, task.backward(dy, to))).collect();
    if !heads.delta {
        let per_group = heads.per_group.div_ceil(STATE_SPACE_HEADS_MAX);
        done.par_chunks(per_group).for_each(|group| write_sum_of_keys(group, &to[0]));
    }
    let total = |parameter: usize| {
        let mut totals = vec![0.0; heads.count];
        for (task, sums) in &done {
            let pairs = totals[task.heads.clone()].iter_mut().zip(&sums.parameters);
            pairs.for_each(|(total, sums)| *total += sums[parameter]);
        }
        totals.into_iter().map(|total| total as f32).collect()
    };
    (0..3).map(total).collect()
}

/// Writes the gradients of a state space's `C` and `B`, given the tasks of one sequence and group.
fn write_sum_of_keys<N: Element>(group: &[(&Task<'_, N>, PartialSums)], to: &SharedRows<'_, N>) {
    let first = group[0].0;
    let (heads, width) = (first.operands.heads, first.operands.heads.key_dim);
    first.rows.clone().into_par_iter().with_min_len(RECURRENCE_CHUNK_TOKENS).for_each(|row| {
        let mut total = vec![0.0; 2 * width];
        for (_, sums) in group {
            let part = &sums.keys[(row - first.rows.start) * 2 * width..];
            total.iter_mut().zip(part).for_each(|(total, part)| *total += part);
        }
        for (column, total) in heads.columns(first.heads.start).into_iter().zip(total.chunks(width))
        {
            to.write(row, column, total);
        }
    });
}
