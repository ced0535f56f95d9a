//! Name of the text model in PEFT's files.
//!
//! Idefics3 has `model.text_model` where all others have `model.language_model`. Inside Fleetune both are
//! [`Spelling::Wrapper`](super::Spelling::Wrapper): recipes and files are translated when they are read,
//! and files again when they are written. So are the names of GPT-2 and GPT-NeoX, which are `model.layers`
//! and `model.embed_tokens` inside.

use indexmap::IndexMap;

use super::AdapterConfig;
use crate::ModelSpec;
use crate::model_spec::file_names::TEXT_MODEL;
use crate::recipe::{OneOrMany, TargetModules};

/// Name that the class of transformers has for its text part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TextName {
    /// `language_model`, or none.
    #[default]
    Usual,
    /// `text_model`.
    TextModel,
    /// `transformer`, with `h` and `wte`.
    Gpt2,
    /// `gpt_neox`, with `embed_in`.
    NeoX,
}

/// Words of a family's names, as `(file, canonical)`.
const GPT2_WORDS: [(&str, &str); 3] =
    [("transformer", "model"), ("h", "layers"), ("wte", "embed_tokens")];
const NEOX_WORDS: [(&str, &str); 2] = [("gpt_neox", "model"), ("embed_in", "embed_tokens")];
/// GPT-NeoX's head in transformers 4. Version 5 has the canonical name.
const NEOX_HEAD: (&str, &str) = ("embed_out", "lm_head");

impl TextName {
    /// Returns the name in transformers 5 for `model`.
    #[must_use]
    pub fn of(model: &ModelSpec) -> Self {
        match crate::model_spec::families::config_type(model) {
            "gpt2" => Self::Gpt2,
            "gpt_neox" => Self::NeoX,
            _ if model.has_text_model() => Self::TextModel,
            _ => Self::Usual,
        }
    }

    /// Returns the name that the names of modules or tensors show.
    #[must_use]
    pub fn of_names<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        let starts = [
            (TEXT_MODEL, Self::TextModel),
            ("transformer.", Self::Gpt2),
            ("gpt_neox.", Self::NeoX),
            ("embed_out.", Self::NeoX),
        ];
        let shown = |name: &str| starts.into_iter().find(|(start, _)| name.starts_with(start));
        names.into_iter().find_map(shown).map_or(Self::Usual, |(_, name)| name)
    }

    /// Translates a name or an expression of a recipe or a file. Of `text_model`, only the first word is
    /// replaced, because expressions often have it alone, as in `.*(text|vision).*`.
    /// No other module has either word.
    #[must_use]
    pub fn read(self, name: &str) -> String {
        match self {
            Self::Usual => name.to_owned(),
            Self::TextModel => name.replace("text", "language"),
            Self::Gpt2 => replace_words(name, &GPT2_WORDS),
            Self::NeoX => replace_words(&replace_words(name, &NEOX_WORDS), &[NEOX_HEAD]),
        }
    }

    /// Translates a name or an expression for a file.
    #[must_use]
    pub fn written(self, name: &str) -> String {
        match self {
            Self::Usual => name.to_owned(),
            Self::TextModel => name.replace("language", "text"),
            Self::Gpt2 => replace_words(name, &GPT2_WORDS.map(|(file, own)| (own, file))),
            Self::NeoX => replace_words(name, &NEOX_WORDS.map(|(file, own)| (own, file))),
        }
    }

    /// Applies [`Self::read`] to all names and expressions of `config`.
    pub fn read_config(self, config: &mut AdapterConfig) {
        translate(config, &|name| self.read(name));
    }

    /// Applies [`Self::written`] to all names and expressions of `config`.
    pub fn write_config(self, config: &mut AdapterConfig) {
        translate(config, &|name| self.written(name));
    }
}

/// Replaces whole words of a name or an expression, by pairs `(from, to)`.
fn replace_words(text: &str, pairs: &[(&str, &str)]) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let mut replaced = String::new();
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        replaced += pairs.iter().find(|it| it.0 == word).map_or(word, |it| it.1);
        replaced += &piece[word.len()..];
    }
    replaced
}

fn translate(config: &mut AdapterConfig, rename: &dyn Fn(&str) -> String) {
    let mut names: Vec<&mut String> = Vec::new();
    let optional = config.exclude_modules.iter_mut().chain(&mut config.feedforward_modules);
    for modules in optional.chain([&mut config.target_modules]) {
        match modules {
            TargetModules::Word(word) => names.push(word),
            TargetModules::Names(list) => names.extend(list.iter_mut()),
        }
    }
    match &mut config.layers_pattern {
        Some(OneOrMany::One(pattern)) => names.push(pattern),
        Some(OneOrMany::Many(patterns)) => names.extend(patterns.iter_mut()),
        None => {}
    }
    names.extend(config.target_parameters.iter_mut().flatten());
    names.extend(config.modules_to_save.iter_mut().flatten());
    for name in names {
        *name = rename(name.as_str());
    }
    config.rank_pattern = with_renamed_keys(&config.rank_pattern, rename);
    config.alpha_pattern = with_renamed_keys(&config.alpha_pattern, rename);
}

fn with_renamed_keys<T: Copy>(
    patterns: &IndexMap<String, T>,
    rename: &dyn Fn(&str) -> String,
) -> IndexMap<String, T> {
    patterns.iter().map(|(pattern, value)| (rename(pattern), *value)).collect()
}

#[cfg(test)]
mod tests {
    use super::TextName;

    #[test]
    fn only_whole_words_are_translated() {
        for (name, file, own) in [
            (
                TextName::Gpt2,
                r"transformer\.h\.[01]\..*|wte|lm_head",
                r"model\.layers\.[01]\..*|embed_tokens|lm_head",
            ),
            (
                TextName::NeoX,
                "gpt_neox.layers.0.mlp.dense_4h_to_h",
                "model.layers.0.mlp.dense_4h_to_h",
            ),
        ] {
            assert_eq!([name.read(file), name.written(own)], [own, file]);
        }
        assert_eq!(TextName::of_names(["score", "transformer.wte"]), TextName::Gpt2);
        assert_eq!(TextName::NeoX.read("embed_out"), "lm_head");
    }
}
