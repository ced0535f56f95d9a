//! Tokens that begin and end a model's texts.
//!
//! A model names them in up to five files, which often disagree. Training, merges and GGUF exports
//! all take them from here, so that a result stops where its rows ended.

use fleetune_spec::ModelSpec;

use super::template::ChatTemplate;
use super::tokenizer::Tokenizer;

/// Ids of the tokens around a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Boundaries {
    /// Tokens before a text without a chat template: BOS for some models, none for others.
    pub begin: Vec<u32>,
    /// Token after a text without a chat template.
    pub text_end: Option<u32>,
    /// Token after an assistant's turn; `None` without a template that renders a question and its
    /// answer.
    pub turn_end: Option<u32>,
    /// All tokens that end an answer, each once: `turn_end`, `text_end`, those of the model's
    /// configuration files, and the template's end of a tool call.
    pub ends: Vec<u32>,
}

impl Boundaries {
    /// Returns the boundaries of a model with this tokenizer.
    #[must_use]
    pub fn of(tokenizer: &Tokenizer, spec: &ModelSpec) -> Self {
        // No row is trained with a template that does not compile.
        let template = ChatTemplate::of(tokenizer).ok().flatten();
        Self::with_template(tokenizer, template.as_ref(), spec)
    }

    /// Returns [`Self::of`] for a tokenizer whose template is already compiled.
    #[must_use]
    pub fn with_template(
        tokenizer: &Tokenizer,
        template: Option<&ChatTemplate>,
        spec: &ModelSpec,
    ) -> Self {
        let turn_end = template.and_then(|template| template.turn_end(tokenizer));
        let others = template.iter().flat_map(|template| template.other_ends(tokenizer));
        let text_end = tokenizer.text_end(spec);
        let mut ends = Vec::new();
        for id in turn_end.into_iter().chain(text_end).chain(tokenizer.stop_ids(spec)).chain(others)
        {
            if !ends.contains(&id) {
                ends.push(id);
            }
        }
        Self { begin: tokenizer.prefix_ids().to_vec(), text_end, turn_end, ends }
    }
}
