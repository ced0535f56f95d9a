//! The properties of a base that decide whether other programs load its adapters.

use crate::ModelSpec;
use crate::model_spec::packed::{PackedConfig, PackedLayout};
use crate::model_spec::{ModelSpecError, StoredWeights};

/// Base of an adapter, as far as [`lints`](super::AdapterConfig::lints) depend on it.
#[derive(Debug)]
pub enum LintBase {
    /// A model in the layout of transformers.
    Folder {
        /// Its architecture.
        model: Box<ModelSpec>,
        /// Its settings of AWQ, GPTQ or compressed-tensors, if it has integers.
        packed: Option<PackedConfig>,
    },
    /// A GGUF file.
    Gguf,
    /// A base that was not read, with the reason.
    Unknown(String),
}

impl LintBase {
    /// Reads the text of a `config.json`.
    ///
    /// # Errors
    /// As [`ModelSpec::from_hf_config`].
    pub fn from_hf_config(text: &str) -> Result<Self, ModelSpecError> {
        let model = Box::new(ModelSpec::from_hf_config(text)?);
        let packed = PackedConfig::from_hf_config(text)?.filter(PackedConfig::has_integers);
        Ok(Self::Folder { model, packed })
    }

    pub(super) fn model(&self) -> Option<&ModelSpec> {
        match self {
            Self::Folder { model, .. } => Some(model),
            Self::Gguf | Self::Unknown(_) => None,
        }
    }

    pub(super) fn packed(&self) -> Option<&PackedConfig> {
        match self {
            Self::Folder { packed, .. } => packed.as_ref(),
            Self::Gguf | Self::Unknown(_) => None,
        }
    }

    pub(super) fn is_gptq(&self) -> bool {
        self.packed().is_some_and(|it| matches!(it.layout, PackedLayout::Gptq { .. }))
    }

    pub(super) fn is_bitsandbytes(&self) -> bool {
        let stored = self.model().and_then(|model| model.stored);
        matches!(stored, Some(StoredWeights::FourBit { .. } | StoredWeights::EightBit))
    }
}
