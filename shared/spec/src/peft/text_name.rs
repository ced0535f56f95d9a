//! Name of the text part of a multimodal model in PEFT's files.
//!
//! Idefics3 has `model.text_model` where all others have `model.language_model`. Inside Fleetune both are
//! [`Spelling::Wrapper`](super::Spelling::Wrapper): recipes and files are translated when they are read,
//! and files again when they are written.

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
}

impl TextName {
    /// Returns the name in transformers 5 for `model`.
    #[must_use]
    pub fn of(model: &ModelSpec) -> Self {
        if model.has_text_model() { Self::TextModel } else { Self::Usual }
    }

    /// Returns the name that the names of modules or tensors show.
    #[must_use]
    pub fn of_names<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        let is_shown = names.into_iter().any(|name| name.starts_with(TEXT_MODEL));
        if is_shown { Self::TextModel } else { Self::Usual }
    }

    /// Translates a name or an expression of a recipe or a file. Only the first word is replaced, because
    /// expressions often have it alone, as in `.*(text|vision).*`. No other module has either word.
    #[must_use]
    pub fn read(self, name: &str) -> String {
        match self {
            Self::Usual => name.to_owned(),
            Self::TextModel => name.replace("text", "language"),
        }
    }

    /// Translates a name or an expression for a file.
    #[must_use]
    pub fn written(self, name: &str) -> String {
        match self {
            Self::Usual => name.to_owned(),
            Self::TextModel => name.replace("language", "text"),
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
