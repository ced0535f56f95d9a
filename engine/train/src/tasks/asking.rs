//! The way in which a result is asked, so that its base can be asked alike.

use std::path::PathBuf;

use fleetune_data::ModelFormat;
use fleetune_data::internal::{seeing_like, with_template};
use fleetune_shared::internal::vision::Vision;
use fleetune_shared::recipe::{PromptStyle, Prompting};

use crate::Result;

/// Parts of a result's format that its base takes over.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Asking {
    prompting: Prompting,
    /// Settings for images, if it sees any.
    vision: Option<Vision>,
    /// Source of its chat template, and the file that has it.
    template: Option<(String, PathBuf)>,
    vocab_size: usize,
}

impl Asking {
    pub(super) fn of(result: &ModelFormat, vision: Option<Vision>) -> Self {
        let tokenizer = result.tokenizer();
        let template = tokenizer.chat_template().map(|(source, path)| (source.into(), path.into()));
        let (prompting, vocab_size) = (result.prompting().clone(), tokenizer.vocab_size());
        Self { prompting, vision, template, vocab_size }
    }

    /// Gives a base the layout, the system prompt, the variables and the settings for images. A base
    /// without a chat template gets that too, unless the result has added tokens, which it may need.
    pub(super) fn applied_to(&self, mut base: ModelFormat) -> Result<ModelFormat> {
        if let Some((source, path)) = self.template.clone()
            && base.tokenizer().chat_template().is_none()
            && base.tokenizer().vocab_size() == self.vocab_size
        {
            base = with_template(base, source, path)?;
        }
        let mut prompting = self.prompting.clone();
        // Of the styles only chat is passed on, so that both get a text prompt in the same form.
        if prompting.style != Some(PromptStyle::Chat) || base.prompting().style.is_some() {
            prompting.style = None;
            prompting.plain_prompts = false;
        }
        Ok(match &self.vision {
            Some(vision) => seeing_like(base, vision).with(prompting),
            None => base.with(prompting),
        })
    }
}
