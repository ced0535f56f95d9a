//! Names of modules in PEFT, which are those of the transformers class that the adapter was made on.

use crate::ModelSpec;
use crate::model_spec::file_names::{TEXT_MODEL, UNUSED_PARTS, replace_path};
use crate::model_spec::{EMBEDDING_MODULE, HEAD_MODULE};

/// Iterates over the modules that text never reaches, or whose results Fleetune does not adapt: the
/// towers and projectors of multimodal models, and Qwen4's indexer.
pub(super) fn passed_over() -> impl Iterator<Item = &'static str> {
    UNUSED_PARTS.into_iter().chain(["indexer"])
}

/// Way in which an adapter names the modules of [`ModelSpec::modules`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Spelling {
    /// `model.layers`, as in the table.
    #[default]
    Text,
    /// `model.language_model.layers`: the text part of a multimodal model. Idefics3's files have
    /// `model.text_model.layers` for it.
    Wrapper,
    /// `language_model.model.layers`: the same before transformers 4.52.
    OldWrapper,
    /// `model.layers` and `model.embeddings`: Nemotron-H.
    Nemotron,
    /// `backbone.layers` and `backbone.embeddings`: Nemotron-H in its publisher's code.
    Backbone,
}

impl Spelling {
    /// Returns the spelling of transformers 5 for `model`.
    #[must_use]
    pub fn of(model: &ModelSpec) -> Self {
        match (&model.features.wrapper, model.model_type.as_str()) {
            (Some(_), _) => Self::Wrapper,
            (None, "nemotron_h") => Self::Nemotron,
            (None, _) => Self::Text,
        }
    }

    /// Returns the spelling that the names of modules or tensors show.
    #[must_use]
    pub fn of_names<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        let starts = [
            ("model.language_model.", Self::Wrapper),
            (TEXT_MODEL, Self::Wrapper),
            ("language_model.", Self::OldWrapper),
            ("model.embeddings.", Self::Nemotron),
            ("backbone.", Self::Backbone),
        ];
        let shown = |name: &str| starts.iter().find(|(start, _)| name.starts_with(start));
        names.into_iter().find_map(shown).map_or(Self::Text, |(_, spelling)| *spelling)
    }

    /// Returns whether the names are those of a multimodal model.
    #[must_use]
    pub fn is_multimodal(self) -> bool {
        matches!(self, Self::Wrapper | Self::OldWrapper)
    }

    /// Returns whether a module or tensor belongs to a part of the model that is never adapted, such as
    /// a vision tower.
    #[must_use]
    pub fn passes_over(name: &str) -> bool {
        name.split('.').any(|part| passed_over().any(|it| it == part))
    }

    /// Converts the name of a module or tensor of the table to this spelling.
    #[must_use]
    pub fn spell(self, name: &str) -> String {
        replace_path(name, self.paths().iter().copied())
    }

    /// Inverts [`Self::spell`].
    #[must_use]
    pub fn canonical(self, name: &str) -> String {
        replace_path(name, self.paths().iter().map(|(table, own)| (*own, *table)))
    }

    /// Returns paths of the table with their spelling. The first one that matches counts.
    fn paths(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Text => &[],
            Self::Wrapper => &[("model", "model.language_model"), ("model", "model.text_model")],
            Self::OldWrapper => {
                &[("model", "language_model.model"), (HEAD_MODULE, "language_model.lm_head")]
            }
            Self::Nemotron => &[(EMBEDDING_MODULE, "model.embeddings")],
            Self::Backbone => &[(EMBEDDING_MODULE, "backbone.embeddings"), ("model", "backbone")],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_is_recognised_and_inverted() {
        let names = ["lm_head.weight", "model.embed_tokens.weight", "model.layers.1.mlp", "score"];
        for (spelling, embedding) in [
            (Spelling::Text, "model.embed_tokens.weight"),
            (Spelling::Wrapper, "model.language_model.embed_tokens.weight"),
            (Spelling::OldWrapper, "language_model.model.embed_tokens.weight"),
            (Spelling::Nemotron, "model.embeddings.weight"),
            (Spelling::Backbone, "backbone.embeddings.weight"),
        ] {
            let spelled = names.map(|name| spelling.spell(name));
            assert_eq!((spelled[1].as_str(), spelled[3].as_str()), (embedding, "score"));
            assert_eq!(Spelling::of_names(spelled.iter().map(String::as_str)), spelling);
            assert_eq!(spelled.map(|name| spelling.canonical(&name)), names);
        }
    }
}
