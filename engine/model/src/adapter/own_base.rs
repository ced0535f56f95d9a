//! The rule by which an adapter meets only the base that it was trained on.

use std::ffi::OsStr;
use std::fmt;
use std::fs::File;
use std::path::Path;

use fleetune_compute::tensor::slices;
use fleetune_spec::model_spec::ModuleSpec;

use super::disk::{TENSORS, load};
use super::{Adapter, Layer, LoraLayer};
use crate::weights::checkpoint::Checkpoint;
use crate::{EngineError, ModelFingerprint, Result, WeightFiles, spec_of};

/// File in which a merge records the hashes of its inputs.
pub const MERGE_RECORD: &str = "origin.json";

/// Words by which the name of a model announces 4-bit integers.
const PACKED_WORDS: [&str; 7] = ["awq", "w4a", "int4", "4bit", "4-bit", "quant", "compressed"];

/// Reason why a model is not the base of an adapter. Its text names no path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherBase {
    /// The fingerprints differ.
    Weights,
    /// The model has the adapter's change already.
    OwnMerge,
    /// The adapter has no fingerprint, and only one of the model and its named base is rescaled.
    Rescaled,
}

impl fmt::Display for OtherBase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Weights => "this model has other weights",
            Self::OwnMerge => "this model has the adapter merged in, and would apply it twice",
            Self::Rescaled => {
                "of this model and the adapter's `base_model_name_or_path`, only one is in AWQ or \
                 compressed-tensors, which rescale channels"
            }
        })
    }
}

impl Adapter {
    /// Returns why the model at `model` is not the base of this adapter, if that is known. `identity`
    /// keeps the model's fingerprint for the next adapter.
    ///
    /// # Errors
    /// If a file of the model or the adapter cannot be read.
    pub fn other_base(
        &self,
        model: &Path,
        identity: &mut Option<ModelFingerprint>,
    ) -> Result<Option<OtherBase>> {
        if self.is_in_merge_record(model)? {
            return Ok(Some(OtherBase::OwnMerge));
        }
        let Some(own) = self.base() else {
            return Ok(self.other_base_by_name(model, &WeightFiles::open(model)?));
        };
        let found = match identity {
            Some(known) => &*known,
            None => &*identity.insert(ModelFingerprint::of(model)?),
        };
        if own.is_identical(found) {
            return Ok(None);
        }
        // A light change passes for the errors of a quantisation, and no job gets the record of a merge.
        if own.differs_by(found, &spec_of(model)?, |module, at| self.change_at(module, at))? {
            return Ok(Some(OtherBase::OwnMerge));
        }
        Ok((!own.matches(found)).then_some(OtherBase::Weights))
    }

    /// Describes [`Self::other_base`] for a user who has named `model`.
    ///
    /// # Errors
    /// As that function.
    pub fn base_mismatch(&self, model: &Path) -> Result<Option<String>> {
        Ok(self.other_base(model, &mut None)?.map(|why| self.describe(why, model)))
    }

    /// Returns [`Self::base_mismatch`] if a few rows of `files`, those of `model`, show it. It needs only
    /// the shapes of the adapter.
    ///
    /// # Errors
    /// If a row or a record cannot be read.
    pub fn sampled_base_mismatch(
        &self,
        model: &Path,
        files: &WeightFiles,
    ) -> Result<Option<String>> {
        let found = match self.base() {
            _ if self.is_in_merge_record(model)? => Some(OtherBase::OwnMerge),
            Some(own) => (!own.may_match(files)?).then_some(OtherBase::Weights),
            None => self.other_base_by_name(model, files),
        };
        Ok(found.map(|why| self.describe(why, model)))
    }

    /// Judges an adapter without a fingerprint, such as one of PEFT.
    fn other_base_by_name(&self, model: &Path, files: &WeightFiles) -> Option<OtherBase> {
        // An adapter that was not read from a file is yet to be trained, and will have a fingerprint.
        let name = self.folder.as_ref().and(self.config().base_model_name_or_path.as_deref())?;
        let is_rescaled = files.checkpoint().is_some_and(Checkpoint::may_be_rescaled);
        crosses_rescaling(name, model, is_rescaled).then_some(OtherBase::Rescaled)
    }

    /// Returns whether the merge that made `model` has recorded this adapter's file among its inputs.
    fn is_in_merge_record(&self, model: &Path) -> Result<bool> {
        let path = model.join(MERGE_RECORD);
        let Some(folder) = self.folder.as_ref().filter(|_| path.is_file()) else {
            return Ok(false);
        };
        let record = std::fs::read(&path).map_err(|e| EngineError::io(&path, e))?;
        let (tensors, mut hasher) = (folder.join(TENSORS), blake3::Hasher::new());
        File::open(&tensors)
            .and_then(|file| hasher.update_reader(file))
            .map_err(|e| EngineError::io(&tensors, e))?;
        Ok(String::from_utf8_lossy(&record).contains(hasher.finalize().to_hex().as_str()))
    }

    /// Returns what plain LoRA adds to the element `at` of the weight of `module`, and 0 for other layers.
    fn change_at(&self, module: &ModuleSpec, at: usize) -> Result<f64> {
        let Some(Layer::Lora(LoraLayer { a, b, scaling, .. })) = self.layer(&module.name) else {
            return Ok(0.0);
        };
        let (rank, width) = (a.dim(0)?, a.dim(1)?);
        if module.shape != [b.dim(0)?, width] || b.dim(1)? != rank {
            return Ok(0.0);
        }
        let (a, b) = (a.contiguous()?, b.contiguous()?);
        let (a, b, row, column) = (slices::view(&a)?, slices::view(&b)?, at / width, at % width);
        let term = |k: usize| f64::from(b[row * rank + k]) * f64::from(a[k * width + column]);
        Ok(scaling * (0..rank).map(term).sum::<f64>())
    }

    fn describe(&self, why: OtherBase, model: &Path) -> String {
        let named = self.config().base_model_name_or_path.as_deref();
        let named = named.map_or_else(String::new, |name| format!(", `{}`", name.escape_debug()));
        format!("{}: the adapter was trained on another base{named}: {why}", model.display())
    }
}

/// Reads the adapter in `folder` for the model at `model`.
///
/// # Errors
/// As [`load`], and as [`require_own_base`] unless it `allows_other_base`.
pub fn load_for(model: &Path, folder: &Path, allows_other_base: bool) -> Result<Adapter> {
    let adapter = load(folder)?;
    if !allows_other_base {
        require_own_base(adapter.base_mismatch(model)?)?;
    }
    Ok(adapter)
}

/// Turns a `mismatch` of an adapter and a model into the refusal of all commands.
///
/// # Errors
/// [`EngineError::input`] with the remedies, if there is a mismatch.
pub fn require_own_base(mismatch: Option<String>) -> Result<()> {
    mismatch.map_or(Ok(()), |why| {
        Err(EngineError::input(format!(
            "{why}; use the adapter's own base, or allow another one with --allow-other-base (in a \
             recipe, `allow_other_base: true`)"
        )))
    })
}

/// Returns whether only one of the model with this `name` and the one at `model` is rescaled. The name
/// is never opened, because it may come from another machine.
fn crosses_rescaling(name: &str, model: &Path, is_rescaled: bool) -> bool {
    let Some(last) = Path::new(name).file_name().and_then(OsStr::to_str) else { return false };
    // The hub's cache has `ORG/NAME` in a folder `models--ORG--NAME`.
    let cached = format!("--{last}");
    let is_named_model =
        model.ends_with(last) || model.iter().any(|part| part.to_string_lossy().ends_with(&cached));
    if is_named_model {
        return false;
    }
    if is_rescaled {
        let name = name.to_lowercase();
        return !PACKED_WORDS.iter().any(|word| name.contains(word));
    }
    last.to_lowercase().contains("awq")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_that_contradicts_the_format_crosses() {
        for (name, model, is_rescaled, crosses) in [
            ("Qwen/Qwen3-8B", "hub/models--Qwen--Qwen3-8B-AWQ/snapshots/1", true, true),
            ("Qwen/Qwen3-8B-AWQ", "hub/models--Qwen--Qwen3-8B/snapshots/1", false, true),
            ("Qwen/Qwen3-8B-AWQ", "copy", true, false),
            ("lab/Llama-quantized.w4a16", "copy", true, false),
            ("lab/Native", "hub/models--lab--Native/snapshots/1", true, false),
            ("./base", "/data/base", true, false),
            ("awq-study/llama", "copy", false, false),
            ("", "copy", true, false),
        ] {
            assert_eq!(crosses_rescaling(name, Path::new(model), is_rescaled), crosses, "{name}");
        }
    }
}
