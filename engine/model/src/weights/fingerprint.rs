//! Identity of a base model, independent of its file format.
//!
//! An adapter belongs to one base. On another base with the same shapes it loads, but the results
//! are meaningless. Saved adapters therefore store the identity of their base, which is compared
//! before they are attached.

use std::collections::BTreeSet;
use std::path::Path;

use fleetune_compute::tensor::slices;
use fleetune_spec::model_spec::{ModuleRole, ModuleSpec};
use fleetune_spec::phase::Phase;
use fleetune_spec::{BlobHash, ModelSpec};
use serde::{Deserialize, Serialize};

use crate::Result;
use crate::weights::checkpoint::Checkpoint;
use crate::weights::origin::Origin;
use crate::weights::tensor_file::little_endian_bytes;
use crate::weights::weight_files::WeightFiles;

/// Number of samples per matrix.
const SAMPLES: usize = 16;

/// Minimum correlation of two samples of the same model. It is about 0.95 with 2-bit blocks and
/// 0.99 with 4-bit blocks. Different models of the same shape have a correlation of about 0.
const CORRELATION_MIN: f64 = 0.9;

/// Largest relative difference of a value in two float types: a step of bf16.
const ROUNDING_MAX: f32 = 1.0 / 128.0;
/// Largest absolute difference beside that: a step of the smallest values of f16.
const UNDERFLOW_MAX: f32 = 1e-7;

/// Fingerprint of the linear layers in the first, the middle and the last block. Full fine-tuning
/// and merging change them. New tokens, another template or another split into files do not.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelFingerprint {
    /// BLAKE3 hash of the values as f32, in the order of blocks and layers.
    hash: BlobHash,
    /// Dtype of all these weights, such as `BF16`; `None` if they are quantised or have different
    /// dtypes.
    dtype: Option<String>,
    /// Samples of the values, spread over all matrices.
    sample: Vec<f32>,
    /// Whether the quantisation may have rescaled channels, as AWQ does. Such weights still correlate
    /// with the original's, but an adapter of one is wrong on the other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_be_rescaled: bool,
}

impl ModelFingerprint {
    /// Computes the identity of the model at `path`. Reads the weights of about three blocks, one
    /// matrix at a time. A quantised base has the identity of the model that it was made from.
    ///
    /// # Errors
    /// As [`WeightFiles::open`] and [`WeightFiles::read`].
    pub fn of(path: &Path) -> Result<Self> {
        if let Some(origin) = Origin::<Self>::stored_in(path)? {
            return Ok(origin.fingerprint);
        }
        let files = WeightFiles::open(path)?;
        let _phase = Phase::begin("identifying the base model", 0);
        let mut hasher = blake3::Hasher::new();
        let mut dtypes = BTreeSet::new();
        let mut sample = Vec::new();
        for module in sampled_modules(files.spec()) {
            let name = module.weight_name();
            let matrix = files.read(&name)?;
            let elements = slices::view(&matrix)?;
            hasher.update(&little_endian_bytes(&elements));
            sample.extend(positions(elements.len()).map(|at| elements[at]));
            dtypes.insert(files.float_dtype(&name).map(|dtype| dtype.to_string()));
        }
        let dtype = dtypes.pop_first().filter(|_| dtypes.is_empty()).flatten();
        let may_be_rescaled = files.checkpoint().is_some_and(Checkpoint::may_be_rescaled);
        Ok(Self { hash: BlobHash(*hasher.finalize().as_bytes()), dtype, sample, may_be_rescaled })
    }

    /// Returns `false` only if [`Self::matches`] would for the model in `files`. Reads a few rows of
    /// each matrix, and none of a quantised model.
    ///
    /// # Errors
    /// If a row cannot be read.
    pub fn may_match(&self, files: &WeightFiles) -> Result<bool> {
        let (mut sample, mut dtypes) = (Vec::new(), BTreeSet::new());
        for module in sampled_modules(files.spec()) {
            let (name, width) = (module.weight_name(), module.shape[1]);
            let Some(dtype) = files.float_dtype(&name) else { return Ok(true) };
            dtypes.insert(dtype.to_string());
            for at in positions(module.shape[0] * width) {
                let row = files.read_rows(&name, at / width..at / width + 1)?;
                sample.push(slices::view(&row)?[at % width]);
            }
        }
        // The stored sample has passed through JSON.
        let is_equal =
            sample.iter().zip(&self.sample).all(|(a, b)| (a - b).abs() <= 1e-6 * a.abs());
        let dtype = dtypes.pop_first().filter(|_| dtypes.is_empty());
        Ok(sample.len() == self.sample.len()
            && (is_equal || self.has_copy(dtype.as_deref(), &sample)))
    }

    /// Returns whether both have the very same values, without the tolerance of [`Self::matches`].
    #[must_use]
    pub fn is_identical(&self, other: &Self) -> bool {
        self.hash == other.hash
    }

    /// Returns whether both are the same model. In one float type their values must be equal, and in two
    /// equal up to rounding. If one is quantised, their samples must correlate, so a quantised
    /// fine-tuned model cannot be distinguished from its base. A model in AWQ, or in integers
    /// of compressed-tensors, matches only its own values.
    #[must_use]
    pub fn matches(&self, other: &Self) -> bool {
        self.is_identical(other)
            || !other.may_be_rescaled && self.has_copy(other.dtype.as_deref(), &other.sample)
    }

    /// Returns whether `other` has another type, and is this model or a fine-tune of it.
    #[must_use]
    pub fn is_related_in_other_type(&self, other: &Self) -> bool {
        (self.dtype.is_none() || self.dtype != other.dtype)
            && !other.may_be_rescaled
            && self.has_copy(None, &other.sample)
    }

    /// Returns whether `sample` is of this model after a conversion to `dtype`.
    fn has_copy(&self, dtype: Option<&str>, sample: &[f32]) -> bool {
        if self.may_be_rescaled || self.sample.len() != sample.len() {
            return false;
        }
        let Some((own, other)) = self.dtype.as_deref().zip(dtype) else {
            return correlation(&self.sample, sample) >= CORRELATION_MIN;
        };
        let is_rounded = |(a, b): (&f32, &f32)| {
            (a - b).abs() <= ROUNDING_MAX * a.abs().max(b.abs()) + UNDERFLOW_MAX
        };
        own != other && self.sample.iter().zip(sample).all(is_rounded)
    }

    /// Returns whether `change` explains most of the difference from this model to `other`, which has the
    /// configuration `spec`. `change` gives the change of an element of a module's weight. The errors of a
    /// quantisation have no such direction.
    pub(crate) fn differs_by(
        &self,
        other: &Self,
        spec: &ModelSpec,
        change: impl Fn(&ModuleSpec, usize) -> Result<f64>,
    ) -> Result<bool> {
        let mut pairs = self.sample.iter().zip(&other.sample);
        let (mut whole, mut unexplained) = (0.0, 0.0);
        for module in sampled_modules(spec) {
            for (at, (old, new)) in positions(module.shape.iter().product()).zip(pairs.by_ref()) {
                let difference = f64::from(*new) - f64::from(*old);
                whole += difference.powi(2);
                unexplained += (difference - change(&module, at)?).powi(2);
            }
        }
        Ok(4.0 * unexplained < whole)
    }
}

/// Returns the modules whose weights identify a model.
fn sampled_modules(spec: &ModelSpec) -> Vec<ModuleSpec> {
    let last = spec.num_hidden_layers - 1;
    let blocks = [0, last / 2, last].map(Some);
    let mut modules = spec.modules();
    modules.retain(|module| blocks.contains(&module.block));
    // A block without a linear layer is a mixture of experts.
    let has_linear = modules.iter().any(|module| module.role == ModuleRole::Linear);
    let role = if has_linear { ModuleRole::Linear } else { ModuleRole::Router };
    modules.retain(|module| module.role == role);
    modules
}

/// Iterates over the sampled positions in a matrix of `count` elements.
fn positions(count: usize) -> impl Iterator<Item = usize> {
    // The second term varies the column, which would otherwise always be one of the first.
    (0..SAMPLES).map(move |i| (i * count / SAMPLES + i * 7919) % count)
}

/// Returns the Pearson correlation, assuming that the mean is zero, as it is for weights.
fn correlation(a: &[f32], b: &[f32]) -> f64 {
    let product = |a: &[f32], b: &[f32]| -> f64 {
        a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum()
    };
    product(a, b) / (product(a, a) * product(b, b)).sqrt()
}
