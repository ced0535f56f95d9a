//! Settings of the checkpoints of AWQ, GPTQ and compressed-tensors. The engine repacks their integers into
//! ggml's blocks where a block can hold them, and loads all other integers as floats.
//!
//! ```text
//!   quantization_config ─▶ PackedConfig ─┬─▶ the engine's reader of the files
//!                                        └─▶ blocks: what a ModelSpec says of them, for estimates
//! ```

/// Returns the text for an accepted value, with the way out for all others.
macro_rules! only {
    ($value:literal) => {
        concat!($value, "; other weights cannot be read, use the model they were made from")
    };
}

mod awq_gptq;
pub mod blocks;
mod compressed_tensors;
mod module_names;
#[cfg(test)]
mod tests;

use serde_json::Value;

use self::blocks::{BlockFormat, with_blocks};
use self::module_names::ModuleNames;
use super::families::config_type;
use super::keys::{Keys, positive};
use super::text_config::TextConfig;
use super::{ModelSpec, ModelSpecError, ModuleRole, ModuleSpec};

/// The layer of GPT-NeoX whose input AutoAWQ divides by the tensor `act.scales` beside it.
pub const AFTER_SCALED_ACTIVATION: &str = "dense_4h_to_h";

/// Library whose names and shapes the tensors have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackedLayout {
    /// AutoAWQ's layout `gemm`.
    Awq,
    /// Layout of AutoGPTQ and GPTQModel.
    Gptq {
        /// Whether zero points are stored minus one, as they are except in `gptq_v2`.
        zeros_minus_one: bool,
    },
    /// compressed-tensors' layouts `pack-quantized`, `int-quantized` and `float-quantized`.
    CompressedTensors,
}

/// Quantisation of a weight to integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntegerScheme {
    /// Bits that a code takes in the file, from 1 to 8.
    pub bits: usize,
    /// Inputs that share a scale; `None` for all.
    pub group: Option<usize>,
    /// Whether all zero points are in the middle of the codes, such as 8 for 4 bits.
    pub symmetric: bool,
    /// Whether a tensor gives each input its group, so that groups need not be consecutive.
    pub is_permuted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    Floats,
    Integers(IntegerScheme),
    /// FP8, with the rows and the width of its blocks unless a scale serves a row or a tensor.
    Fp8(Option<[usize; 2]>),
}

impl Scheme {
    fn integers(self) -> Option<IntegerScheme> {
        if let Self::Integers(scheme) = self { Some(scheme) } else { None }
    }
}

/// A `quantization_config` of AWQ, GPTQ or compressed-tensors.
#[derive(Debug)]
pub struct PackedConfig {
    /// Names and shapes of the tensors.
    pub layout: PackedLayout,
    /// Modules that stay floats.
    excluded: ModuleNames,
    /// Schemes of certain modules; the first that matches counts.
    named: Vec<(ModuleNames, Scheme)>,
    /// Scheme of all other linear layers.
    default: Scheme,
    /// Whether a layer with groups has GPTQ's `desc_act`, with or without `static_groups`.
    pub(crate) has_ordered_groups: bool,
}

impl PackedConfig {
    /// Reads the text of a `config.json`; `None` if its weights have another format.
    ///
    /// # Errors
    /// [`ModelSpecError::Key`] for the setting by which the weights cannot be read.
    pub fn from_hf_config(text: &str) -> Result<Option<Self>, ModelSpecError> {
        Self::read(TextConfig::read(text)?.keys())
    }

    /// Reads the keys of a model.
    pub(super) fn read(model: Keys<'_>) -> Result<Option<Self>, ModelSpecError> {
        let Some(keys) = model.quantization()? else { return Ok(None) };
        match keys.text("quant_method")?.as_deref() {
            Some("awq") => awq_gptq::awq(keys).map(Some),
            Some("gptq") => awq_gptq::gptq(keys).map(Some),
            Some("compressed-tensors") => compressed_tensors::read(keys).map(Some),
            _ => Ok(None),
        }
    }

    /// Returns the scheme of a module that the files have in integers; `None` if no module has such a scheme.
    ///
    /// # Errors
    /// If a regular expression takes too long.
    pub fn integer_scheme(&self, module: &str) -> Result<Option<IntegerScheme>, ModelSpecError> {
        self.likeliest(module, Scheme::integers)
    }

    /// Returns the rows and the width of the blocks of a module that the files have in FP8, if it has blocks.
    ///
    /// # Errors
    /// As [`Self::integer_scheme`].
    pub fn fp8_block(&self, module: &str) -> Result<Option<[usize; 2]>, ModelSpecError> {
        let block = |it| if let Scheme::Fp8(block) = it { Some(block) } else { None };
        Ok(self.likeliest(module, block)?.flatten())
    }

    /// Returns whether some layers have integers, in any number of bits.
    #[must_use]
    pub fn has_integers(&self) -> bool {
        self.has_scheme(|_| true)
    }

    /// Returns whether some layers have integers in a scheme that `accepts` takes.
    pub(crate) fn has_scheme(&self, accepts: impl Fn(IntegerScheme) -> bool) -> bool {
        let schemes = self.named.iter().map(|it| it.1).chain([self.default]);
        schemes.filter_map(Scheme::integers).any(accepts)
    }

    /// Returns whether AutoAWQ divides the inputs of each [`AFTER_SCALED_ACTIVATION`] of `model` by stored
    /// factors. The loader goes by the files, which may lack them.
    pub(crate) fn scales_activations(&self, model: &ModelSpec) -> bool {
        self.layout == PackedLayout::Awq && config_type(model) == "gpt_neox"
    }

    /// Returns the scheme of `module` if `select` accepts it, and else the first accepted scheme. Files may
    /// spell a module's name in another way than the configuration, and the shapes confirm the scheme.
    fn likeliest<T>(
        &self,
        module: &str,
        select: impl Fn(Scheme) -> Option<T>,
    ) -> Result<Option<T>, ModelSpecError> {
        let own = [self.scheme_named(&[module.to_owned()])?, self.default];
        Ok(own.into_iter().chain(self.named.iter().map(|it| it.1)).find_map(select))
    }

    /// Returns the scheme of the module with these spellings, regardless of [`Self::excluded`].
    fn scheme_named(&self, spellings: &[String]) -> Result<Scheme, ModelSpecError> {
        for (names, scheme) in &self.named {
            if names.has_any(spellings)? {
                return Ok(*scheme);
            }
        }
        Ok(self.default)
    }

    /// Returns `model` with the blocks that its files will give by these settings.
    pub(super) fn describe(&self, model: ModelSpec) -> Result<ModelSpec, ModelSpecError> {
        let modules = model.modules().into_iter().filter(ModuleSpec::quantizes);
        let formats = modules.map(|module| self.format_of(&model, &module));
        let formats = formats.collect::<Result<Vec<_>, _>>()?;
        Ok(with_blocks(model, &formats))
    }

    fn format_of(
        &self,
        model: &ModelSpec,
        module: &ModuleSpec,
    ) -> Result<Option<BlockFormat>, ModelSpecError> {
        let spellings = spellings_of(model, module, self.layout);
        let Scheme::Integers(scheme) = self.scheme_named(&spellings)? else { return Ok(None) };
        if self.excluded.has_any(&spellings)? {
            return Ok(None);
        }
        if matches!(module.role, ModuleRole::Experts(_)) && model.transposes_experts() {
            return Err(ModelSpecError::Key {
                place: super::CONFIG,
                key: "quantization_config.quant_method".into(),
                found: format!("gives the experts of {} integers", model.model_type),
                expected: only!("\"mxfp4\""),
            });
        }
        let is_divided = self.scales_activations(model) && module.leaf == AFTER_SCALED_ACTIVATION;
        let dims = [module.shape[0], module.shape[1]];
        Ok(BlockFormat::of(scheme, self.layout, dims).filter(|_| !is_divided))
    }
}

/// Returns the names by which a configuration may know `module`. The first expert stands for all.
fn spellings_of(model: &ModelSpec, module: &ModuleSpec, layout: PackedLayout) -> Vec<String> {
    let names = match module.role {
        ModuleRole::Experts(_) => {
            let (parent, leaf) = module.name.rsplit_once('.').unwrap_or_default();
            let leaves = expert_leaves(model, leaf, layout).into_iter();
            leaves.map(|leaf| format!("{parent}.0.{leaf}")).collect()
        }
        _ => vec![module.name.clone()],
    };
    let spell = |name: String| match model.features.wrapper {
        Some(_) => Vec::from(model.spellings(&name)),
        None => vec![model.published_name(&name), name],
    };
    names.into_iter().flat_map(spell).collect()
}

/// Returns the last names of one expert's layer in the stack `leaf`. The files of LFM2 MoE number
/// these layers, so AWQ's exclusion of `gate` finds only the router. compressed-tensors may have seen
/// either name.
fn expert_leaves(model: &ModelSpec, leaf: &str, layout: PackedLayout) -> Vec<String> {
    let usual = leaf.replace("gate_up", "gate");
    if model.model_type != "lfm2_moe" {
        return vec![usual];
    }
    let numbered = if leaf == "down_proj" { "w2" } else { "w1" }.to_owned();
    if layout == PackedLayout::CompressedTensors { vec![numbered, usual] } else { vec![numbered] }
}

/// Refuses a value of `key` that `accepts` does not take. The key may be absent.
fn require(
    keys: Keys<'_>,
    key: &str,
    expected: &'static str,
    accepts: impl Fn(&Value) -> bool,
) -> Result<(), ModelSpecError> {
    keys.optional(key, expected, |value| accepts(value).then_some(())).map(drop)
}

/// Reads `group_size`, in which −1 stands for all inputs; `default` if the key is absent.
fn group_size(keys: Keys<'_>, default: Option<usize>) -> Result<Option<usize>, ModelSpecError> {
    let read = |value: &Value| match positive(value) {
        Some(size) => Some(Some(size)),
        None => (value == -1).then_some(None),
    };
    Ok(keys
        .optional("group_size", only!("a positive whole number, or -1"), read)?
        .unwrap_or(default))
}

/// Reads a list of names, which may be absent.
fn texts(keys: Keys<'_>, key: &str) -> Result<Vec<String>, ModelSpecError> {
    let read = |value: &Value| serde_json::from_value(value.clone()).ok();
    Ok(keys.optional(key, "a list of module names", read)?.unwrap_or_default())
}
