//! Linear layers whose rows have different adapters.
//!
//! ```text
//!   x ─▶ round ─▶ tasks of the base, by outputs ──▶ y ─────┬─▶ scale ⊙ (y + term) + bias
//!   └───────────▶ tasks of the adapters, by rows ─▶ term ──┘
//! ```
//!
//! All layers and adapters of a call share one region. An adapter's task computes its whole term, so
//! that it reads A and B in order and waits for no other task.

use std::borrow::Cow;
use std::ops::Range;

use half::bf16;
use parking_lot::Mutex;

use super::grid::Grid;
use super::kernels::Kernels;
use super::mix::Mix;
use super::operands::{Layer, Matrix};
use super::rounded::{Rounded, round};
use super::scratch::with_scratch;
use super::team::Team;
use crate::Result;
use crate::ops::BatchedLinear;
use crate::quant::panels::format::{GROUP, PANEL_ROWS};
use crate::quant::{Panels, QuantizedStorage};
use crate::tensor::Tensor;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{allocate_with, tensor, view};

/// Rows of inputs that pass by a panel together. Their sums take 4 KiB.
const TILE_ROWS: usize = 64;
/// Rows of a task of an adapter.
const TERM_ROWS: usize = 12;
/// Rows of B that are added together: few enough streams for the prefetcher.
const TERM_DEPTH: usize = 8;
/// Bytes of weights in a task of the base, which then takes a few microseconds.
const TASK_BYTES: usize = 32 << 10;
/// Elements in a task that rounds inputs or finishes outputs.
const GRAIN: usize = 1 << 12;

/// The inputs of the base's product.
struct Inputs<'a> {
    x: Cow<'a, [f32]>,
    /// `[groups, rows]` for each tile of rows, if a layer has panels.
    rounded: Vec<Vec<Rounded>>,
}

impl<'a> Inputs<'a> {
    fn new(team: &Team, x: Cow<'a, [f32]>, width: usize, rounds: bool) -> Self {
        let round_tile = |x: &[f32]| {
            let rows = x.len() / width;
            let mut tile = vec![Rounded::default(); x.len() / GROUP];
            let size = (GRAIN / GROUP).next_multiple_of(rows);
            team.chunks(&mut tile, size, |at, to| round(to, x, width, at / rows));
            tile
        };
        let tiles = || x.chunks(TILE_ROWS * width).map(round_tile).collect();
        Self { rounded: if rounds { tiles() } else { Vec::new() }, x }
    }
}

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

/// A part of the work, with its place in the output.
enum Task<'a> {
    Base { matrix: Rows<'a>, inputs: &'a Inputs<'a>, outs: Range<usize>, y: Grid<'a> },
    Term { x: &'a [f32], a: &'a [f32], b: &'a [f32], outs: usize, term: Grid<'a> },
}

/// A [`Matrix`] that threads can share.
#[derive(Clone, Copy)]
enum Rows<'a> {
    Panels(&'a Panels),
    F32(&'a [f32]),
    Bf16(&'a [bf16]),
    Other(&'a dyn QuantizedStorage),
}

impl<'a> Rows<'a> {
    fn new(matrix: &'a Matrix<'_>) -> Self {
        match matrix {
            Matrix::Panels(panels) => Self::Panels(panels),
            Matrix::F32(elements) => Self::F32(elements),
            Matrix::Bf16(elements) => Self::Bf16(elements),
            Matrix::TrainedBf16(elements) => Self::Bf16(elements),
            Matrix::Other(storage) => Self::Other(*storage),
        }
    }

    /// Computes at most a panel's number of columns of `y`.
    ///
    /// # Safety
    /// These columns of `y` must be this task's, for all rows of `inputs`.
    unsafe fn multiply(
        self,
        kernels: &Kernels,
        (inputs, width): (&Inputs<'_>, usize),
        outs: Range<usize>,
        y: Grid<'_>,
    ) -> Result<()> {
        let (x, y) = (&*inputs.x, y.part(0, outs.start));
        let elements = outs.start * width..outs.end * width;
        // SAFETY: guaranteed by the caller.
        unsafe {
            match self {
                Self::F32(w) => (kernels.dots_f32)(x, &w[elements], width, y),
                Self::Bf16(w) => (kernels.dots_bf16)(x, &w[elements], width, y),
                Self::Other(storage) => with_scratch(elements.len(), |w| {
                    let dequantized = storage.dequantize_into(elements.start, w);
                    dequantized.map(|()| (kernels.dots_f32)(x, w, width, y))
                })?,
                Self::Panels(panels) => {
                    let panel = panels.panel_of(outs.start);
                    for (tile, x) in inputs.rounded.iter().enumerate() {
                        with_scratch(x.len() / (width / GROUP) * PANEL_ROWS, |sums| {
                            sums.fill(0.0);
                            let sums = sums.as_chunks_mut().0;
                            (kernels.integer)(panels.format(), panel, x, sums);
                            for (row, sums) in (tile * TILE_ROWS..).zip(sums) {
                                let y = y.slice(row, 0, outs.len());
                                match y.as_chunks_mut().0 {
                                    [whole] => *whole = *sums,
                                    _ => y.copy_from_slice(&sums[..outs.len()]),
                                }
                            }
                        });
                    }
                }
            }
        }
        Ok(())
    }
}

impl Task<'_> {
    /// # Safety
    /// No other task may have the same place in the output.
    unsafe fn run(&self, kernels: &Kernels, width: usize) -> Result<()> {
        match *self {
            Self::Base { matrix, inputs, ref outs, y } => {
                outs.clone().step_by(PANEL_ROWS).try_for_each(|first| {
                    let outs = first..outs.end.min(first + PANEL_ROWS);
                    // SAFETY: guaranteed by the caller.
                    unsafe { matrix.multiply(kernels, (inputs, width), outs, y) }
                })
            }
            Self::Term { x, a, b, outs, term } => {
                let (rows, rank) = (x.len() / width, a.len() / width);
                // SAFETY: `c` is `[rows, rank]`, and the rows of `term` are this task's.
                with_scratch(rows * rank, |c| unsafe {
                    (kernels.dots_f32)(x, a, width, Grid::new(c, rank));
                    term.slice(0, 0, rows * outs).fill(0.0);
                    for (part, m) in b.chunks(TERM_DEPTH * outs).enumerate() {
                        let (c, next) = (&c[part * TERM_DEPTH..], m.as_ptr_range().end);
                        (kernels.mix)(
                            &Mix { c, c_stride: rank, m, rows, columns: outs, next },
                            term,
                        );
                    }
                });
                Ok(())
            }
        }
    }
}

/// What is left to do for a row after the products.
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
    let rounds = |layer: &Layer<'_>| matches!(layer.matrix, Matrix::Panels(_));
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
        for run in &layer.runs {
            let Some([a, b]) = &run.low_rank else { continue };
            tasks.extend(run.rows.clone().step_by(TERM_ROWS).map(|first| {
                let x = &x[first * width..run.rows.end.min(first + TERM_ROWS) * width];
                Task::Term { x, a, b, outs: layer.outs, term: terms.part(first, 0) }
            }));
        }
        let (matrix, inputs) = (Rows::new(&layer.matrix), own.as_ref().unwrap_or(&shared));
        let size = TASK_BYTES.div_ceil(layer.row_bytes.max(1)).next_multiple_of(PANEL_ROWS);
        tasks.extend((0..layer.outs).step_by(size).map(|first| Task::Base {
            matrix,
            inputs,
            outs: first..layer.outs.min(first + size),
            y,
        }));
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
