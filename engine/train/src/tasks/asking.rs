//! The way in which a result is asked, so that its base can be asked alike.

use std::path::{Path, PathBuf};

use fleetune_data::ModelFormat;
use fleetune_data::chat::call_text::CallText;
use fleetune_shared::Recipe;
use fleetune_shared::recipe::{OneOrMany, PromptStyle, Prompting, RecipeKeys};
use fleetune_shared::vision::Vision;

use super::options::EvalOptions;
use super::read::TaskSet;
use crate::{EngineError, Result};

/// Parts of a result's format that its base takes over.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Asking {
    prompting: Prompting,
    /// Settings for images, if it sees any.
    vision: Option<Vision>,
    /// Source of its chat template, and the file that has it.
    template: Option<(String, PathBuf)>,
    vocab_size: usize,
    call_text: CallText,
}

impl Asking {
    pub(super) fn of(result: &ModelFormat, vision: Option<Vision>) -> Self {
        let tokenizer = result.tokenizer();
        let template = tokenizer.chat_template().map(|(source, path)| (source.into(), path.into()));
        let (prompting, vocab_size) = (result.prompting().clone(), tokenizer.vocab_size());
        Self { prompting, vision, template, vocab_size, call_text: result.call_text() }
    }

    /// Gives a base the layout, the system prompt, the variables and the settings for images. A base
    /// without a chat template gets that too, unless the result has added tokens, which it may need.
    pub(super) fn applied_to(&self, mut base: ModelFormat) -> Result<ModelFormat> {
        if let Some((source, path)) = self.template.clone()
            && base.tokenizer().chat_template().is_none()
            && base.tokenizer().vocab_size() == self.vocab_size
        {
            base = base.with_template(source, path)?;
        }
        let mut prompting = self.prompting.clone();
        // Of the styles only chat is passed on, so that both get a text prompt in the same form.
        if prompting.style != Some(PromptStyle::Chat) || base.prompting().style.is_some() {
            prompting.style = None;
            prompting.plain_prompts = false;
        }
        let base = base.with_call_text(self.call_text);
        Ok(match &self.vision {
            Some(vision) => base.seeing_like(vision).with(prompting),
            None => base.with(prompting),
        })
    }
}

/// Gives `options` what a job needs to ask `base` alone as it is asked beside `result`, and returns whether
/// they then do. `trained` has the keys of that result's training, and `requested` what the user says about
/// prompts. A chat template is written into `scratch`.
///
/// The options stay as they are if they give the same prompts for `rows` already, because jobs and scores are
/// compared by the hash of their options.
///
/// # Errors
/// If a row is invalid for the result's format, or the template cannot be written.
pub fn ask_base_like(
    (result, trained): (&ModelFormat, &RecipeKeys),
    (base, requested): (&ModelFormat, Prompting),
    (rows, scratch): (&Path, &Path),
    options: &mut EvalOptions,
) -> Result<bool> {
    let asked = Asking::of(result, result.vision().ok()).applied_to(base.clone())?.with(requested);
    let wanted = digest_of_prompts(rows, &asked, options)?;
    if asks_like((&asked, wanted), base, rows, options)? {
        return Ok(true);
    }
    let template = asked.tokenizer().chat_template();
    if let Some((source, _)) = template.filter(|_| base.tokenizer().chat_template().is_none()) {
        let path = scratch.join(EvalOptions::TEMPLATE_FILE);
        std::fs::write(&path, source).map_err(|error| EngineError::io(&path, error))?;
        options.template = Some(path);
    }
    let keys = RecipeKeys {
        model_name_or_path: Some("model".into()),
        dataset_name: Some(OneOrMany::One("rows".into())),
        chat_template_path: options.template.as_ref().map(|_| EvalOptions::TEMPLATE_FILE.into()),
        image_min_pixels: trained.image_min_pixels,
        image_max_pixels: trained.image_max_pixels,
        max_soft_tokens: trained.max_soft_tokens,
        do_image_splitting: trained.do_image_splitting,
        ..RecipeKeys::default()
    };
    options.recipe =
        Some(Recipe::try_from(keys).map_err(|why| EngineError::input(why.to_string()))?);
    options.prompting = asked.prompting().clone();
    asks_like((&asked, wanted), base, rows, options)
}

/// Returns whether `options` give `base` the images of the format `asked`, and prompts with the hash `wanted`.
fn asks_like(
    (asked, wanted): (&ModelFormat, blake3::Hash),
    base: &ModelFormat,
    rows: &Path,
    options: &EvalOptions,
) -> Result<bool> {
    let format = options.format(base.clone())?;
    // Rows that the base cannot read without the result's template are no error of the user.
    Ok(asked.vision().ok() == format.vision().ok()
        && digest_of_prompts(rows, &format, options).is_ok_and(|found| found == wanted))
}

/// Returns a hash of what a model of this `format` is asked and should answer in each row.
fn digest_of_prompts(
    rows: &Path,
    format: &ModelFormat,
    options: &EvalOptions,
) -> Result<blake3::Hash> {
    let mut digest = blake3::Hasher::new();
    TaskSet::read(rows, format, options)?.for_each(|item| {
        digest.update(format!("{:?}", (item.texts, item.question, item.fewshot)).as_bytes());
        Ok(())
    })?;
    Ok(digest.finalize())
}
