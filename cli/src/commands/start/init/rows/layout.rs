//! Keys that turn the chosen columns into a prompt and an answer, in the model's format.

use std::path::PathBuf;

use fleetune_data::ModelFormat;
use fleetune_shared::recipe::DataFormat;
use fleetune_shared::vision::Vision;
use fleetune_shared::{Device, Notice};

use super::super::choice::Choice;
use super::super::draft::Draft;
use super::super::labels;
use crate::Failure;
use crate::output::Output;
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// Adds the keys of a choice. Looks up the names of its classes, and the model's chat template.
pub(super) fn describe_layout(
    draft: &mut Draft,
    disk: &RecipeOnDisk,
    planned: &ResolvedRecipe,
    choice: &Choice<'_>,
    output: &Output,
) -> Result<Vec<Notice>, Failure> {
    for (key, value, comment) in &choice.keys {
        draft.put(key, value.clone(), comment);
    }
    if choice.prompt.is_some() {
        describe_templates(draft, choice, is_chat(planned)?);
    }
    let Some(answer) = &choice.answer else { return Ok(Vec::new()) };
    let mut stored = None;
    if answer.has_codes() && draft.written()?.id2label.is_none() && !draft.is_given(&["id2label"]) {
        let names = disk.data.class_names(&planned.recipe).inspect_err(|_| {
            output.note("the names of the classes cannot be read; --set 'id2label=[…]' gives them");
        });
        stored = names?.remove(&answer.columns[0].name);
    }
    let prompted = choice.prompt.is_some().then_some(&planned.spec);
    labels::describe(draft, answer, stored.as_deref(), prompted)
}

/// Adds the templates of a choice. Without a chat template, a cue separates prompt and answer.
pub(in crate::commands::start::init) fn describe_templates(
    draft: &mut Draft,
    choice: &Choice<'_>,
    is_chat: bool,
) {
    let Some(prompt) = &choice.prompt else { return };
    let (cue, space) = if is_chat { ("", "") } else { ("\nAnswer:", " ") };
    draft.put("prompt_template", format!("{prompt}{cue}"), "what the model reads of a row");
    if let Some(answer) = &choice.answer {
        let template = format!("{space}{}", answer.template());
        draft.put("completion_template", template, "what it learns to answer");
    }
}

pub(super) fn model_format(planned: &ResolvedRecipe) -> Result<ModelFormat, Failure> {
    let order = planned.order(PathBuf::new(), Device::Cpu)?;
    let adapter = order.init_adapter.as_deref();
    Ok(ModelFormat::resolve(&order.model, adapter, Some(&order.recipe.data))?)
}

fn is_chat(planned: &ResolvedRecipe) -> Result<bool, Failure> {
    Ok(model_format(planned)?.tokenizer().chat_template().is_some()
        && planned.recipe.data.format != DataFormat::PromptCompletion)
}

/// Returns the model's tower, or the reason why it takes no images.
pub(super) fn tower(planned: &ResolvedRecipe) -> Result<Result<Vision, String>, Failure> {
    Ok(model_format(planned)?.vision().map_err(|error| error.to_string()))
}
