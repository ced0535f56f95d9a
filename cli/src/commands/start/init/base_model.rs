//! Keys for a model without a chat template, which has yet to learn how an answer begins and ends.

use std::path::PathBuf;

use fleetune_data::ModelFormat;
use fleetune_shared::recipe::FinetuningTask;
use fleetune_shared::recipe::validate::training::default_learning_rate;
use fleetune_shared::{Device, Notice};

use super::choice::{Choice, Role};
use super::draft::Draft;
use super::table::{Column, Table};
use super::turns;
use crate::Failure;
use crate::recipe::ResolvedRecipe;

/// Adds those that the rows need, and returns a note on each.
pub(super) fn describe(
    draft: &mut Draft,
    planned: &ResolvedRecipe,
    table: &Table,
    choice: &Choice<'_>,
) -> Result<Vec<Notice>, Failure> {
    let is_chat = |it: &Column| {
        choice.role_of(&it.name) != Role::LeftOut && turns::has_messages(it)
            || it.is_called("history") && choice.reserved.contains(&it.name)
    };
    let needs_template = choice.prompt.is_none()
        && table.columns.iter().any(is_chat)
        && !draft.is_given(&["chat_template", "chat_template_path"]);
    let has_pairs = draft.written()?.task == Some(FinetuningTask::Dpo)
        && !draft.is_given(&["rpo_alpha", "loss_type"]);
    if !needs_template && !has_pairs {
        return Ok(Vec::new());
    }
    let order = planned.order(PathBuf::new(), Device::Cpu)?;
    let format = ModelFormat::resolve(&order.model, order.init_adapter.as_deref(), None)?;
    if format.tokenizer().chat_template().is_some() {
        return Ok(Vec::new());
    }
    let mut notes = Vec::new();
    if needs_template {
        // Its turns are marked by plain text, so an adapter can learn them.
        draft.put("chat_template", "mistral", "the model has none; this one needs no new tokens");
        notes.push(Notice::note(
            "the model has no chat template, so the recipe gets a built-in one that ends each answer \
             with the model's own end token",
        ));
    }
    // A result that has learned answers has saved the style of their prompts.
    if has_pairs && format.prompting().style.is_none() {
        draft.put("rpo_alpha", 1, "also learn the chosen answers, as SFT does");
        let rate = default_learning_rate(FinetuningTask::Sft, &draft.recipe()?.method);
        draft.put("learning_rate", rate, "");
        notes.push(Notice::note(
            "the model has no chat template, so it is probably not instruction-tuned; the recipe \
             adds the loss of SFT to DPO (`rpo_alpha: 1`), and uses SFT's learning rate",
        ));
    }
    Ok(notes)
}
