//! Merging one tensor of several models. All tensors are f32; memory is needed for at most four of
//! them at a time.

use std::ops::Range;

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::{edit, tensor, view};
use fleetune_model::WeightFiles;
use fleetune_shared::{ModelMerge, ModelMergeMethod};

use crate::Result;
use crate::merge::task_vectors::{TrimThreshold, drop_and_rescale};

/// Contribution of one model to a tensor.
pub(super) struct TaskVector<'a> {
    pub(super) files: &'a WeightFiles,
    pub(super) weight: f64,
    /// Fraction of its changes to keep.
    pub(super) density: f64,
    /// Random stream for DARE.
    pub(super) stream: u64,
}

/// Tensor to be merged.
pub(super) struct TensorMerge<'a> {
    pub(super) merge: &'a ModelMerge,
    pub(super) name: &'a str,
    pub(super) rows: Range<usize>,
    pub(super) base: &'a WeightFiles,
    pub(super) changes: &'a [TaskVector<'a>],
    pub(super) seed: u64,
}

impl TensorMerge<'_> {
    pub(super) fn run(&self, t: f64) -> Result<Tensor> {
        match self.merge.method {
            ModelMergeMethod::Linear => self.linear(),
            ModelMergeMethod::Slerp => {
                let base = self.read(self.base)?;
                slerp(&base, &self.read(self.changes[0].files)?, t)?;
                Ok(base)
            }
            _ => {
                let base = self.read(self.base)?;
                let cuts = self.changes.iter().map(|c| self.trim_threshold(&base, c));
                let cuts = cuts.collect::<Result<Vec<_>>>()?;
                if self.merge.method.elects_sign() {
                    self.merge_by_elected_sign(&base, &cuts)?;
                } else {
                    self.task_arithmetic(&base)?;
                }
                Ok(base)
            }
        }
    }

    fn read(&self, files: &WeightFiles) -> Result<Tensor> {
        files.read_rows(self.name, self.rows.clone())
    }

    /// Computes `Σ w·x / Σ w`.
    fn linear(&self) -> Result<Tensor> {
        let mut sum: Option<Tensor> = None;
        for change in self.changes {
            let next = self.read(change.files)?;
            let weight = change.weight as f32;
            match &sum {
                None => {
                    edit(&next, |next| next.iter_mut().for_each(|x| *x *= weight))?;
                    sum = Some(next);
                }
                Some(sum) => add(sum, &next, weight)?,
            }
        }
        let sum = sum.map_or_else(|| self.read(self.base), Ok)?;
        if self.merge.normalize {
            let total = self.total_weight();
            edit(&sum, |sum| sum.iter_mut().for_each(|x| *x /= total))?;
        }
        Ok(sum)
    }

    fn total_weight(&self) -> f32 {
        let total: f64 = self.changes.iter().map(|change| change.weight).sum();
        if total.abs() < 1e-8 { 1.0 } else { total as f32 }
    }

    /// Returns the threshold for trimming a model's change; `None` if the method does not trim or
    /// keeps everything.
    fn trim_threshold(
        &self,
        base: &Tensor,
        change: &TaskVector<'_>,
    ) -> Result<Option<TrimThreshold>> {
        if self.merge.method != ModelMergeMethod::Ties || change.density >= 1.0 {
            return Ok(None);
        }
        let sizes = subtract(self.read(change.files)?, base)?;
        let mut cut = None;
        edit(&sizes, |sizes| {
            sizes.iter_mut().for_each(|x| *x = x.abs());
            cut = Some(TrimThreshold::of(change.density, sizes));
        })?;
        Ok(cut)
    }

    /// Returns the weighted change of a model, after trimming or dropping.
    fn task_vector(
        &self,
        base: &Tensor,
        change: &TaskVector<'_>,
        cut: Option<TrimThreshold>,
    ) -> Result<Tensor> {
        let delta = subtract(self.read(change.files)?, base)?;
        let weight = change.weight as f32;
        edit(&delta, |delta| {
            if let Some(cut) = cut {
                cut.apply(delta);
            }
            if self.merge.method.is_random() {
                drop_and_rescale(delta, change.density, self.seed, change.stream);
            }
            delta.iter_mut().for_each(|x| *x *= weight);
        })?;
        Ok(delta)
    }

    /// Computes `base += λ·Σ w·δ`.
    fn task_arithmetic(&self, base: &Tensor) -> Result<()> {
        let mut factor = self.merge.lambda as f32;
        if self.merge.normalize {
            factor /= self.total_weight();
        }
        let mut sum: Option<Tensor> = None;
        for change in self.changes {
            let delta = self.task_vector(base, change, None)?;
            match &sum {
                None => sum = Some(delta),
                Some(sum) => add(sum, &delta, 1.0)?,
            }
        }
        sum.map_or(Ok(()), |sum| add(base, &sum, factor))
    }

    /// Computes `base += λ·Σ w·δ` over the changes with the elected sign, divided by the sum of
    /// their weights if `normalize` is set.
    fn merge_by_elected_sign(&self, base: &Tensor, cuts: &[Option<TrimThreshold>]) -> Result<()> {
        let zeros = || tensor(vec![0.0; base.elem_count()], base.dims());
        // `merged` has first the votes, then a zero with the elected sign, and finally the sum,
        // which keeps that sign.
        let merged = zeros()?;
        for (change, cut) in self.changes.iter().zip(cuts) {
            add(&merged, &self.task_vector(base, change, *cut)?, 1.0)?;
        }
        edit(&merged, |merged| {
            merged.iter_mut().for_each(|x| *x = if *x >= 0.0 { 0.0 } else { -0.0 });
        })?;
        let weights = self.merge.normalize.then(zeros).transpose()?;
        for (change, cut) in self.changes.iter().zip(cuts) {
            let delta = self.task_vector(base, change, *cut)?;
            let delta = view(&delta)?;
            if let Some(weights) = &weights {
                let (signs, weight) = (view(&merged)?, change.weight as f32);
                edit(weights, |weights| {
                    for ((weights, sign), x) in weights.iter_mut().zip(&*signs).zip(&*delta) {
                        if agrees(*x, *sign) {
                            *weights += weight;
                        }
                    }
                })?;
            }
            edit(&merged, |merged| {
                for (merged, x) in merged.iter_mut().zip(&*delta) {
                    if agrees(*x, *merged) {
                        *merged += x;
                    }
                }
            })?;
        }
        if let Some(weights) = &weights {
            let weights = view(weights)?;
            edit(&merged, |merged| {
                for (merged, weight) in merged.iter_mut().zip(&*weights) {
                    *merged /= if *weight == 0.0 { 1.0 } else { *weight };
                }
            })?;
        }
        add(base, &merged, self.merge.lambda as f32)
    }
}

/// Returns whether a change has the sign of the sum so far.
fn agrees(change: f32, sum: f32) -> bool {
    change != 0.0 && change.is_sign_positive() == sum.is_sign_positive()
}

/// Computes `sum += factor · x`.
fn add(sum: &Tensor, x: &Tensor, factor: f32) -> Result<()> {
    let x = view(x)?;
    edit(sum, |sum| sum.iter_mut().zip(&*x).for_each(|(sum, x)| *sum += factor * x))
}

/// Computes `x − base` in place.
fn subtract(x: Tensor, base: &Tensor) -> Result<Tensor> {
    add(&x, base, -1.0)?;
    Ok(x)
}

/// Above this cosine two tensors are nearly parallel, and linear interpolation is used.
const COSINE_MAX: f64 = 0.9995;

/// Interpolates spherically from `a` to `b` by the fraction `t`, in place of `a`.
fn slerp(a: &Tensor, b: &Tensor, t: f64) -> Result<()> {
    let (product, aa, bb) = {
        let (a, b) = (view(a)?, view(b)?);
        let dot = |a: &[f32], b: &[f32]| -> f64 {
            a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum()
        };
        (dot(&a, &b), dot(&a, &a).sqrt(), dot(&b, &b).sqrt())
    };
    let length = |norm: f64| if norm > 1e-8 { norm } else { 1.0 };
    let cosine = product / (length(aa) * length(bb));
    let (of_a, of_b) = if cosine.abs() > COSINE_MAX {
        (1.0 - t, t)
    } else {
        let angle = cosine.acos();
        (((1.0 - t) * angle).sin() / angle.sin(), (t * angle).sin() / angle.sin())
    };
    let b = view(b)?;
    edit(a, |a| {
        for (a, b) in a.iter_mut().zip(&*b) {
            *a = (of_a * f64::from(*a) + of_b * f64::from(*b)) as f32;
        }
    })
}
