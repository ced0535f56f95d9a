//! The rule by which an adapter meets only the base that it was trained on.

use std::fmt;
use std::fs::File;
use std::path::Path;

use fleetune_compute::tensor::slices;
use fleetune_spec::model_spec::ModuleSpec;

use super::disk::{TENSORS, load};
use super::{Adapter, Layer, LoraLayer};
use crate::weights::checkpoint::{Checkpoint, may_rescale};
use crate::weights::source::integer_settings;
use crate::{EngineError, ModelFingerprint, Result, WeightFiles, spec_of};

/// File in which a merge records the hashes of its inputs.
pub const MERGE_RECORD: &str = "origin.json";

/// Folder of the model in every job. It tells nothing, so the client judges an adapter before it submits or
/// registers it.
const JOB_FOLDER: &str = "model";
/// Words by which the name of a model announces AWQ or compressed-tensors.
const RESCALED_WORDS: [&str; 4] = ["awq", "w4a", "w8a", "compressed"];
/// Words that announce integers of any library.
const PACKED_WORDS: [&str; 7] = ["int4", "4bit", "4-bit", "int8", "8bit", "8-bit", "quant"];
/// Words that announce a library which rescales nothing.
const UNSCALED_WORDS: [&str; 2] = ["gptq", "bnb"];

/// Reason why a model is not the base of an adapter. Its text names no path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherBase {
    /// The fingerprints differ.
    Weights,
    /// The model has the adapter's change already.
    OwnMerge,
    /// The adapter has no fingerprint, and only one of the model and its named base is rescaled.
    Rescaled,
    /// The adapter has no fingerprint, and LoRA behind an activation that AWQ divides.
    ScaledActivation,
}

impl fmt::Display for OtherBase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Weights => "this model has other weights",
            Self::OwnMerge => "this model has the adapter merged in, and would apply it twice",
            Self::Rescaled => {
                "of this model and the adapter's `base_model_name_or_path`, only one is in AWQ or \
                 compressed-tensors, which rescale channels (if this is its base, write the model's name \
                 there, in adapter_config.json)"
            }
            Self::ScaledActivation => {
                "in PEFT its LoRA of `dense_4h_to_h` reads activations that AWQ has divided by \
                 `act.scales`, and here those factors are a part of the weight"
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
            return Ok(self.other_base_by_format(model, &WeightFiles::open(model)?));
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
            None => self.other_base_by_format(model, files),
        };
        Ok(found.map(|why| self.describe(why, model)))
    }

    /// Returns [`Self::base_mismatch`] if the configuration of `model`, whose weights are elsewhere, shows it.
    ///
    /// # Errors
    /// If the configuration cannot be read.
    pub fn configured_base_mismatch(&self, model: &Path) -> Result<Option<String>> {
        if self.base().is_some() {
            return Ok(None);
        }
        let found = self.other_base_by_name(model, is_configured_rescaled(model)?);
        Ok(found.map(|why| self.describe(why, model)))
    }

    /// Judges an adapter without a fingerprint, such as one of PEFT, by the `files` of `model`.
    fn other_base_by_format(&self, model: &Path, files: &WeightFiles) -> Option<OtherBase> {
        let checkpoint = files.checkpoint();
        let mut divided = checkpoint.into_iter().flat_map(|it| it.divided_modules(files.spec()));
        let lacks_divisors = |module: &str| {
            matches!(self.layer(module), Some(Layer::Lora(_)))
                && !self.input_divisors.0.contains_key(module)
        };
        if self.folder.is_some() && divided.any(|(module, _)| lacks_divisors(&module)) {
            return Some(OtherBase::ScaledActivation);
        }
        self.other_base_by_name(model, checkpoint.is_some_and(Checkpoint::may_be_rescaled))
    }

    /// Judges such an adapter by the name of its base.
    fn other_base_by_name(&self, model: &Path, is_rescaled: bool) -> Option<OtherBase> {
        // An adapter that was not read from a file is yet to be trained, and will have a fingerprint.
        let name = self.folder.as_ref().and(self.config().base_model_name_or_path.as_deref())?;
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
    let Some((named, found)) = title_of(Path::new(name)).zip(title_of(model)) else { return false };
    if found == named || found == JOB_FOLDER {
        return false;
    }
    if is_rescaled { !may_name_rescaled(&named) } else { named.contains("awq") }
}

/// Returns the part of a name or a path that tells models apart, in lower case. A copy under its hash and a name
/// such as `job:7` have none.
fn title_of(path: &Path) -> Option<String> {
    let parts = Vec::from_iter(path.iter().rev().map(|it| it.to_string_lossy().to_lowercase()));
    // The hub's cache has `ORG/NAME` in a folder `models--ORG--NAME`.
    if let Some(cached) = parts.iter().find(|it| it.starts_with("models--")) {
        return cached.rsplit("--").next().map(str::to_owned);
    }
    let last = parts.first()?;
    if let Some(parent) = parts.get(1).filter(|it| last == JOB_FOLDER && may_name_rescaled(it)) {
        return Some(parent.clone());
    }
    let is_hash = last.len() >= 32 && last.bytes().all(|it| it.is_ascii_hexdigit());
    (!is_hash && !last.contains(':')).then(|| last.clone())
}

fn may_name_rescaled(title: &str) -> bool {
    let has = |words: &[&str]| words.iter().any(|word| title.contains(*word));
    has(&RESCALED_WORDS) || has(&PACKED_WORDS) && !has(&UNSCALED_WORDS)
}

/// Returns whether the configuration of `model` has integers that may be rescaled.
fn is_configured_rescaled(model: &Path) -> Result<bool> {
    Ok(integer_settings(model)?.as_ref().is_some_and(may_rescale))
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
            ("lab/Native", "copy", true, true),
            ("lab/Native", "jobs/7/model", true, false),
            ("lab/Native", "results/0123456789abcdef0123456789abcdef", true, false),
            ("lab/Llama-AWQ-8bit", "jobs/7/model", false, false),
            ("base:7", "copy", true, false),
            ("./model", "copy", true, true),
            ("dense", "dense-awq/model", true, true),
            ("Qwen/Qwen3-8B-GPTQ-Int4", "Qwen3-8B-AWQ", true, true),
            ("unsloth/Qwen3-8B-bnb-4bit", "Qwen3-8B-AWQ", true, true),
            ("/home/quant/Qwen3-8B", "Qwen3-8B-AWQ", true, true),
            ("hub/models--Qwen--Qwen3-8B-AWQ/snapshots/1", "Qwen3-8B", false, true),
        ] {
            assert_eq!(crosses_rescaling(name, Path::new(model), is_rescaled), crosses, "{name}");
        }
    }
}
