//! Linear layers whose rows have different adapters.
//!
//! ```text
//!   x ─▶ round ─▶ tasks of the base, by outputs ──▶ y ─────┬─▶ scale ⊙ (y + term) + bias
//!   └───────────▶ tasks of the adapters, by rows ─▶ term ──┘
//! ```
//!
//! All layers and adapters of a call share one region. An adapter's task computes its whole term, so
//! that it waits for no other task. The tasks of the base before it prefetch its A and B.

use std::borrow::Cow;
use std::ops::Range;

use parking_lot::Mutex;

use super::base::{Inputs, Matrix};
use super::dots::Dots;
use super::grid::Grid;
use super::kernels::Kernels;
use super::mix::Mix;
use super::operands::Layer;
use super::scratch::with_scratch;
use super::team::{Team, parts};
use crate::Result;
use crate::ops::BatchedLinear;
use crate::tensor::Tensor;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{allocate_with, tensor, view};

/// Rows of a task of an adapter.
const TERM_ROWS: usize = 12;
/// Rows of B that are read side by side, and the distances at which they are prefetched.
const TERM_DEPTH: usize = 8;
const TERM_AHEAD: [isize; 2] = [256, 256];
/// Elements in a task that finishes outputs.
const GRAIN: usize = 1 << 12;

/// Returns `x` with the input scales of `layer`, if it has any.
fn scaled_inputs(x: &[f32], width: usize, layer: &Layer<'_>) -> Option<Vec<f32>> {
    let mut scaled = None;
    for run in &layer.runs {
        let Some(scale) = &run.input_scale else { continue };
        let all: &mut Vec<f32> = scaled.get_or_insert_with(|| x.to_vec());
        for row in all[run.rows.start * width..run.rows.end * width].chunks_exact_mut(width) {
            row.iter_mut().zip(scale.iter()).for_each(|(x, scale)| *x *= scale);
        }
    }
    scaled
}

/// Returns the part `index` of `count` nearly equal ones.
fn share<T>(all: &[T], index: usize, count: usize) -> &[T] {
    &all[index * all.len() / count..(index + 1) * all.len() / count]
}

/// A part of the work, with its place in the output.
enum Task<'a> {
    /// `next` is a part of A and of B of the term that follows.
    Base {
        matrix: Matrix<'a>,
        inputs: &'a Inputs<'a>,
        steps: Range<usize>,
        y: Grid<'a>,
        next: [&'a [f32]; 2],
    },
    Term {
        x: &'a [f32],
        a: &'a [f32],
        b: &'a [f32],
        outs: usize,
        term: Grid<'a>,
    },
}

impl Task<'_> {
    /// # Safety
    /// No other task may have the same place in the output.
    unsafe fn run(&self, kernels: &Kernels, width: usize) -> Result<()> {
        match *self {
            // SAFETY: guaranteed by the caller.
            Self::Base { matrix, inputs, ref steps, y, next } => unsafe {
                matrix.multiply(kernels, inputs, steps.clone(), y, next)
            },
            Self::Term { x, a, b, outs, term } => {
                let (rows, rank) = (x.len() / width, a.len() / width);
                // SAFETY: `c` is `[rows, rank]`, and the rows of `term` are this task's.
                with_scratch(rows * rank, |c| unsafe {
                    (kernels.dots_f32)(&Dots::whole(x, a, width), Grid::new(c, rank));
                    term.slice(0, 0, rows * outs).fill(0.0);
                    for (part, m) in b.chunks(TERM_DEPTH * outs).enumerate() {
                        let (c, ahead) = (&c[part * TERM_DEPTH..], TERM_AHEAD);
                        let mix = Mix { c, c_stride: rank, m, rows, columns: outs, ahead };
                        (kernels.mix)(&mix, term);
                    }
                });
                Ok(())
            }
        }
    }
}

/// Low-rank term, scale and bias that a row gets after the products.
#[derive(Clone, Copy, Default)]
struct Finish<'a> {
    term: Option<&'a [f32]>,
    scale: Option<&'a [f32]>,
    bias: Option<&'a [f32]>,
}

simd_dispatch! {
    fn finish_row(y: &mut [f32], finish: Finish<'_>) {
        for (y, term) in y.iter_mut().zip(finish.term.unwrap_or_default()) {
            *y += term;
        }
        for (y, scale) in y.iter_mut().zip(finish.scale.unwrap_or_default()) {
            *y *= scale;
        }
        for (y, bias) in y.iter_mut().zip(finish.bias.unwrap_or_default()) {
            *y += bias;
        }
    }
}

fn finish(team: &Team, layer: &Layer<'_>, y: &mut [f32], terms: &[f32]) {
    if layer.bias.is_none() && layer.runs.is_empty() {
        return;
    }
    let (outs, bias) = (layer.outs, layer.bias.as_deref());
    let mut rows = vec![Finish { bias, ..Finish::default() }; y.len() / outs];
    for run in &layer.runs {
        for row in run.rows.clone() {
            rows[row] = Finish {
                term: run.low_rank.as_ref().map(|_| &terms[row * outs..][..outs]),
                scale: run.output_scale.as_deref(),
                bias: run.bias.as_deref().or(bias),
            };
        }
    }
    team.chunks(y, GRAIN.next_multiple_of(outs), |at, y| {
        y.chunks_exact_mut(outs).zip(&rows[at / outs..]).for_each(|(y, row)| finish_row(y, *row));
    });
}

/// See [`DecodeOps::linears`](crate::ops::DecodeOps::linears).
pub(super) fn linears(
    kernels: &Kernels,
    team: &Team,
    x: &Tensor,
    layers: &[BatchedLinear<'_>],
) -> Result<Vec<Tensor>> {
    let ((rows, width), x) = (x.dims2()?, view(x)?);
    let layers = layers.iter().map(|layer| Layer::new(layer, rows, width));
    let layers = layers.collect::<Result<Vec<_>>>()?;
    let rounds = |layer: &Layer<'_>| layer.matrix().rounds_inputs();
    let shared = Inputs::new(team, Cow::Borrowed(&x), width, layers.iter().any(rounds));
    let own_inputs = |layer| {
        scaled_inputs(&x, width, layer).map(|x| Inputs::new(team, x.into(), width, rounds(layer)))
    };
    let own: Vec<_> = layers.iter().map(own_inputs).collect();
    let allocate = |layer: &Layer<'_>| {
        let has_terms = layer.runs.iter().any(|run| run.low_rank.is_some());
        let counts = [rows * layer.outs, if has_terms { rows * layer.outs } else { 0 }];
        counts.map(|count| allocate_with::<f32, ()>(count, |_| ()).0)
    };
    let mut outputs: Vec<_> = layers.iter().map(allocate).collect();

    let mut tasks = Vec::new();
    for ((layer, own), [y, terms]) in layers.iter().zip(&own).zip(&mut outputs) {
        let (y, terms) = (Grid::new(y, layer.outs), Grid::new(terms, layer.outs));
        let mut term_tasks = Vec::new();
        for run in &layer.runs {
            let Some([a, b]) = &run.low_rank else { continue };
            term_tasks.extend(parts(run.rows.clone(), TERM_ROWS).map(|rows| (rows, [&**a, &**b])));
        }
        let (matrix, inputs) = (layer.matrix(), own.as_ref().unwrap_or(&shared));
        let base_tasks = matrix.tasks(layer.outs, layer.row_bytes, term_tasks.len());
        for turn in 0..term_tasks.len().max(1) {
            let before = share(&base_tasks, turn, term_tasks.len().max(1));
            let next = term_tasks.get(turn).map_or([&[][..]; 2], |(_, matrices)| *matrices);
            tasks.extend(before.iter().enumerate().map(|(index, steps)| {
                let next = next.map(|matrix| share(matrix, index, before.len()));
                Task::Base { matrix, inputs, steps: steps.clone(), y, next }
            }));
            if let Some((rows, [a, b])) = term_tasks.get(turn) {
                let x = &x[rows.start * width..rows.end * width];
                tasks.push(Task::Term {
                    x,
                    a,
                    b,
                    outs: layer.outs,
                    term: terms.part(rows.start, 0),
                });
            }
        }
    }
    let outcome = Mutex::new(Ok(()));
    team.run(tasks.len(), &|task| {
        // SAFETY: the tasks have different columns of `y` or different rows of `terms`.
        if let Err(error) = unsafe { tasks[task].run(kernels, width) } {
            *outcome.lock() = Err(error);
        }
    });
    outcome.into_inner()?;

    let output = |(layer, [mut y, terms]): (&Layer<'_>, [Vec<f32>; 2])| {
        finish(team, layer, &mut y, &terms);
        tensor(y, &[rows, layer.outs])
    };
    layers.iter().zip(outputs).map(output).collect()
}
