//! Adafactor (arXiv 1804.04235) without a first moment and with the learning rate of the schedule.
//! This is `Adafactor` of transformers with `scale_parameter` and `relative_step` off, as its
//! `Trainer` uses it.
//!
//! For a matrix only the row means and column means of the second moment are stored. Their outer
//! product approximates it.

use half::bf16;
use rayon::prelude::*;

use super::rounding::Rounding;
use super::step::Step;
use super::values::Values;
use crate::Result;
use crate::tensor::slices::{edit, edit_as, view};
use crate::tensor::{DType, Device, Tensor};

/// Added to squares (ε₁).
const EPSILON: f64 = 1e-30;
/// Largest root mean square of an update.
const CLIP: f64 = 1.0;
/// Exponent of the second moment's decay, which approaches 1.
const DECAY_RATE: f64 = -0.8;
/// Rows per partial sum. Fixed, so that sums do not depend on the number of threads.
const ROWS: usize = 64;

/// The second moment of one tensor, in f32.
#[derive(Debug)]
pub struct Adafactor {
    /// `[rows]` for a matrix. Tensors of other shapes are treated as one row, which needs no moment.
    rows: Option<Tensor>,
    /// `[columns]` for a matrix, otherwise one value per element.
    columns: Tensor,
}

impl Adafactor {
    /// Creates zeros for a tensor of shape `dims` on `device`.
    ///
    /// # Errors
    /// If the device has no memory left.
    pub fn zeros(dims: &[usize], device: &Device) -> Result<Self> {
        let zeros = |count: usize| Tensor::zeros(count, DType::F32, device);
        Ok(match *dims {
            [rows, columns] => Self { rows: Some(zeros(rows)?), columns: zeros(columns)? },
            _ => Self { rows: None, columns: zeros(dims.iter().product())? },
        })
    }

    /// Returns the arrays with their names in transformers.
    pub fn arrays(&self) -> Vec<(&'static str, &Tensor)> {
        match &self.rows {
            Some(rows) => vec![("exp_avg_sq_row", rows), ("exp_avg_sq_col", &self.columns)],
            None => vec![("exp_avg_sq", &self.columns)],
        }
    }

    pub(crate) fn rows(&self) -> Option<&Tensor> {
        self.rows.as_ref()
    }

    pub(crate) fn columns(&self) -> &Tensor {
        &self.columns
    }

    /// Returns the decay of the second moment.
    pub(crate) fn beta(step: &Step) -> f64 {
        1.0 - (step.number as f64).powf(DECAY_RATE)
    }

    /// Returns the factor that weight decay applies to values.
    pub(crate) fn decay(step: &Step) -> f32 {
        (1.0 - step.weight_decay * step.learning_rate) as f32
    }

    /// Runs one step on the CPU. Values in bf16 are rounded stochastically.
    pub(crate) fn update(
        &self,
        step: &Step,
        rounding: Rounding,
        values: &Tensor,
        grads: &Tensor,
    ) -> Result<()> {
        let grads = view(grads)?;
        let mut result = Ok(());
        let mut update = |values: &mut [f32]| result = self.update_f32(step, values, &grads);
        if values.dtype() == DType::BF16 {
            edit_as(values, |all: &mut [bf16]| {
                Values::Bf16(all, rounding).update_all(&mut update);
            })?;
        } else {
            edit(values, update)?;
        }
        result
    }

    fn update_f32(&self, step: &Step, values: &mut [f32], grads: &[f32]) -> Result<()> {
        let (beta, factor) = (Self::beta(step), step.grad_factor as f32);
        let width = self.columns.elem_count();
        let (row_means, column_means) = means_of_squares(grads, width, factor);
        let blend = |moments: &Tensor, means: Vec<f64>| {
            edit(moments, |moments| {
                for (moment, mean) in moments.iter_mut().zip(means) {
                    *moment = (f64::from(*moment) * beta + mean * (1.0 - beta)) as f32;
                }
            })
        };
        blend(&self.columns, column_means)?;
        let row_factors = match &self.rows {
            None => vec![factor],
            Some(rows) => {
                blend(rows, row_means)?;
                let rows = view(rows)?;
                let mean = rows.iter().map(|row| f64::from(*row)).sum::<f64>() / rows.len() as f64;
                let of_row = |row: &f32| (f64::from(*row) / mean).sqrt().recip() as f32 * factor;
                rows.iter().map(of_row).collect()
            }
        };
        let column_factors: Vec<f32> =
            view(&self.columns)?.iter().map(|column| column.sqrt().recip()).collect();
        apply(step, values, grads, width.max(1), |row, grads, into| {
            let row = row_factors[row];
            for ((into, grad), column) in into.iter_mut().zip(grads).zip(&column_factors) {
                *into = row * column * grad;
            }
        });
        Ok(())
    }
}

/// Returns the row means and the column means of `(grad · factor)² + ε₁`.
fn means_of_squares(grads: &[f32], width: usize, factor: f32) -> (Vec<f64>, Vec<f64>) {
    let height = grads.len() / width.max(1);
    let parts: Vec<(Vec<f64>, Vec<f64>)> = grads
        .par_chunks(ROWS * width.max(1))
        .map(|grads| {
            let mut columns = vec![0.0; width];
            let row = |row: &[f32]| {
                let squares = row.iter().zip(&mut columns).map(|(grad, column)| {
                    let grad = f64::from(grad * factor);
                    let square = grad * grad + EPSILON;
                    *column += square;
                    square
                });
                squares.sum::<f64>() / width as f64
            };
            (grads.chunks(width).map(row).collect(), columns)
        })
        .collect();
    let mut columns = vec![0.0; width];
    for (_, part) in &parts {
        columns.iter_mut().zip(part).for_each(|(sum, part)| *sum += part / height as f64);
    }
    (parts.into_iter().flat_map(|(rows, _)| rows).collect(), columns)
}

/// Applies the updates that `update` computes from each row's gradients, scaled down to a root mean
/// square of at most [`CLIP`]. The updates are computed twice, once for their root mean square, to
/// save memory.
fn apply(
    step: &Step,
    values: &mut [f32],
    grads: &[f32],
    width: usize,
    update: impl Fn(usize, &[f32], &mut [f32]) + Sync,
) {
    let squares: Vec<f64> = grads
        .par_chunks(ROWS * width)
        .enumerate()
        .map(|(chunk, grads)| {
            let mut updates = vec![0.0; width];
            let row = |(row, grads): (usize, &[f32])| {
                update(chunk * ROWS + row, grads, &mut updates);
                updates.iter().map(|u| f64::from(*u) * f64::from(*u)).sum::<f64>()
            };
            grads.chunks(width).enumerate().map(row).sum()
        })
        .collect();
    let rms = (squares.iter().sum::<f64>() / grads.len().max(1) as f64).sqrt();
    let size = (step.learning_rate / (rms / CLIP).max(1.0)) as f32;
    let decay = Adafactor::decay(step);
    values.par_chunks_mut(ROWS * width).zip(grads.par_chunks(ROWS * width)).enumerate().for_each(
        |(chunk, (values, grads))| {
            let mut updates = vec![0.0; width];
            for (row, (values, grads)) in
                values.chunks_mut(width).zip(grads.chunks(width)).enumerate()
            {
                update(chunk * ROWS + row, grads, &mut updates);
                for (value, update) in values.iter_mut().zip(&updates) {
                    *value = *value * decay - size * update;
                }
            }
        },
    );
}
