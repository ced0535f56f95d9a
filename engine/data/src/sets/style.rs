//! Style in which the rows of a run ask, and its difference from the style that was expected.

use fleetune_spec::recipe::{DataFormat, PromptStyle, Prompting};
use fleetune_spec::{Notice, Recipe};

use super::dataset::Dataset;
use super::prompts::Prompts;
use crate::chat::model_format::ModelFormat;

/// Returns the keys that a result of training on these rows records of their style.
#[must_use]
pub fn style_of_rows(rows: &Dataset) -> Prompting {
    Prompting { style: rows.style(), plain_prompts: rows.is_mixed, ..Prompting::default() }
}

/// Returns [`style_of_rows`] for prompts.
#[must_use]
pub fn style_of_prompts(prompts: &Prompts) -> Prompting {
    style_of_rows(&prompts.rows)
}

/// Returns whether any of these prompts has tools.
#[must_use]
pub fn prompts_have_tools(prompts: &Prompts) -> bool {
    prompts.rows.has_tools
}

/// Returns a notice if rows that ask in the style `found` do not continue the earlier stage, or
/// do not follow `prompt_style`.
pub(super) fn notice(recipe: &Recipe, format: &ModelFormat, found: PromptStyle) -> Option<Notice> {
    let has_template = format.tokenizer().chat_template().is_some();
    if recipe.keys().prompt_style.is_some() {
        if recipe.data.style == Some(found) {
            return None;
        }
        let why = match found {
            PromptStyle::Chat => "conversations always go through the chat template",
            _ if has_template => "generated pairs keep the prompt that they were sampled with",
            _ => "the model has no chat template; name one as `chat_template`",
        };
        return Some(Notice::warning(format!("`prompt_style` is ignored, since {why}")));
    }
    if found != PromptStyle::Plain || recipe.data.style.is_some() {
        return None;
    }
    let warning = |cause: &str, remedy: &str| {
        Some(Notice::warning(format!(
            "the prompts are plain text, although {cause}; {remedy}, or set `prompt_style: plain` \
             if that is meant"
        )))
    };
    let to_chat = "set `prompt_style: chat` to apply the chat template";
    match format.prompting().style {
        Some(PromptStyle::Chat) if has_template => {
            warning("the model was trained in the chat style", to_chat)
        }
        Some(PromptStyle::Alpaca) => warning(
            "the model was trained with Alpaca's preamble",
            "name their column in `dataset_columns: {instruction: NAME}` to add it",
        ),
        None if has_template && recipe.keys().init_adapter.is_some() => {
            warning("`init_adapter` may have been trained with the chat template", to_chat)
        }
        None if has_template
            && matches!(recipe.data.format, DataFormat::Preference | DataFormat::Kto) =>
        {
            Some(Notice::note(format!("the prompts are plain text, as in TRL; {to_chat}")))
        }
        _ => None,
    }
}
