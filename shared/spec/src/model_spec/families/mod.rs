//! The supported families, a page for each publisher.

mod apertus;
mod gemma;
mod gpt;
mod gpt_oss;
mod granite;
mod lfm;
mod llama;
mod mellum;
mod muse;
mod nemotron;
mod qwen;

use indexmap::IndexSet;

use super::family::Family;
use super::gpt_form::GptForm;
use super::names::{LLAMA_NAMES, Names, SANDWICH_NAMES};
use super::{ModelSpec, NormPlacement};

pub(super) use gpt::NEOX_SEQUENTIAL_TYPE;

const FAMILIES: &[Family] = &[
    Family::LLAMA,
    llama::IDEFICS3,
    llama::MISTRAL,
    qwen::QWEN2,
    qwen::QWEN3,
    llama::PHI3,
    apertus::APERTUS,
    apertus::APERTUS1P5,
    gemma::GEMMA,
    gemma::GEMMA2,
    gemma::GEMMA3,
    gemma::GEMMA4,
    gemma::GEMMA4_UNIFIED,
    gpt::GPT2,
    gpt::GPT_NEOX,
    gpt::GPT_NEOX_SEQUENTIAL,
    gpt::PHI,
    gpt_oss::GPT_OSS,
    granite::GRANITE,
    granite::GRANITE_HYBRID,
    lfm::LFM2,
    lfm::LFM2_MOE,
    lfm::LFM3,
    mellum::MELLUM,
    llama::MINISTRAL3,
    muse::GLIMMER,
    nemotron::NEMOTRON_H,
    llama::OLMO2,
    llama::OLMO3,
    qwen::QWEN3_MOE,
    qwen::QWEN3_5,
    qwen::QWEN3_5_MOE,
    qwen::QWEN4,
    qwen::QWEN4_MOE,
    qwen::QWEN2_5_VL,
    qwen::QWEN3_VL,
    qwen::QWEN3_VL_MOE,
    llama::SMOLLM3,
];

impl Family {
    /// Returns the architecture with the given `model_type` of a text model.
    pub(super) fn from_hf(model_type: &str) -> Option<&'static Self> {
        FAMILIES.iter().find(|family| family.model_type == model_type)
    }

    /// Returns the usual text part of the multimodal model with the given `model_type`.
    pub(super) fn from_wrapper(model_type: &str) -> Option<&'static Self> {
        FAMILIES.iter().find(|family| family.wrappers.contains(&model_type))
    }

    /// Returns the architecture with the given `general.architecture` of a GGUF file.
    pub(super) fn from_gguf(architecture: &str) -> Option<&'static Self> {
        Self::readable().find(|family| family.gguf == architecture)
    }

    /// Lists the supported architectures for an error message, by their names in GGUF files or
    /// `config.json`.
    pub(super) fn supported(gguf: bool) -> String {
        let names: IndexSet<_> = if gguf {
            Self::readable().map(|family| family.gguf).collect()
        } else {
            FAMILIES
                .iter()
                .filter(|it| it.variant_of.is_none())
                .flat_map(|it| std::iter::once(it.model_type).chain(it.wrappers.iter().copied()))
                .collect()
        };
        Vec::from_iter(names).join(", ")
    }

    fn readable() -> impl Iterator<Item = &'static Self> {
        FAMILIES.iter().filter(|family| crate::gguf::ARCHITECTURES.contains(&family.gguf))
    }
}

/// Returns the `model_type` that the model's `config.json` has for its text part.
#[must_use]
pub fn config_type(model: &ModelSpec) -> &str {
    Family::from_hf(&model.model_type).and_then(|it| it.variant_of).unwrap_or(&model.model_type)
}

impl ModelSpec {
    pub(super) fn gpt_form(&self) -> Option<GptForm> {
        Family::from_hf(&self.model_type)?.gpt
    }

    /// Returns the names of the family's modules.
    pub(super) fn names(&self) -> &'static Names {
        let unknown = if self.norm_placement == NormPlacement::Sandwich {
            &SANDWICH_NAMES
        } else {
            &LLAMA_NAMES
        };
        Family::from_hf(&self.model_type).map_or(unknown, |family| family.names)
    }
}

#[cfg(test)]
mod tests {
    use super::FAMILIES;
    use crate::model_spec::object;

    #[test]
    fn defaults_and_fixed_values_are_json_objects() {
        for family in FAMILIES {
            assert!(
                object(family.defaults).is_ok() && object(family.fixed).is_ok(),
                "{}",
                family.model_type
            );
        }
    }
}
