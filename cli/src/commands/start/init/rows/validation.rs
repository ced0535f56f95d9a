//! Rows that are held out, and the scores that measure them.

use fleetune_data::RowFiles;
use fleetune_data::rows::options::FileOptions;
use fleetune_shared::Notice;
use fleetune_shared::recipe::HeldOut;

use super::super::answer::Answer;
use super::super::choice::Choice;
use super::super::draft::Draft;
use super::super::{held_out, labels, online, score};
use super::COUNTED_MAX;
use super::survey::{Survey, survey};
use crate::Failure;
use crate::output::Output;
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// Numbers of rows after some were held out.
#[derive(Clone, Copy)]
pub(super) struct Split {
    pub(super) trained: u64,
    pub(super) validation: u64,
}

/// Adds the keys of the validation set and of its scores. `notes` get what the user should know about them.
pub(super) fn describe(
    draft: &mut Draft,
    (disk, planned): (&RecipeOnDisk, &ResolvedRecipe),
    (Survey { table, recipe, .. }, reader): (&Survey, &mut RowFiles),
    choice: &Choice<'_>,
    notes: &mut Vec<Notice>,
    output: &Output,
) -> Result<Split, Failure> {
    let (count, is_online) = (table.rows, online::is_asked(recipe.keys()));
    let label = choice.answer.as_ref().and_then(Answer::class);
    let kind = choice.answer.as_ref().map(|it| &it.kind);
    let usable = match (label, &choice.answer) {
        (Some(label), _) => labels::labelled_rows(draft, label)?,
        (None, Some(answer)) => answer.columns[0].cells,
        (None, None) => count,
    };
    if usable < count {
        let missing = count - usable;
        let what = if label.is_some() { "a label" } else { "an answer" };
        notes.push(Notice::note(format!("rows without {what}: {missing} of {count}")));
    }
    let (mut trained, mut held) = (usable, None);
    let is_scored = is_online || label.is_none() && (kind.is_some() || recipe.keys().has_scorers());
    let most = if is_scored { score::ROWS_MAX } else { held_out::rows_max(label) };
    if !draft.is_given(&held_out::KEYS) {
        draft.remove("test_split_size");
        if let Some(split) = disk.data.validation_split(recipe)? {
            let rows = survey(reader, &split.files, most + 1, output)?.rows;
            held = Some(held_out::of_split(draft, split, rows, most));
        } else if usable > 1 {
            trained -= *held.insert(held_out::of_training(
                draft,
                usable,
                count < COUNTED_MAX,
                label,
                most,
            ));
        } else if usable == 1 {
            notes.push(Notice::warning("the data has one row, so none is held out"));
        }
    }
    // In RL, the reward measures the validation prompts.
    if let Some(label) = label.filter(|_| !is_online) {
        labels::describe_metric(draft, label, held)?;
    }
    if let Some(kind) = kind.filter(|_| !is_online) {
        score::describe(draft, kind)?;
    }
    let validation_max = recipe.data.held_out_rows_max.map_or(COUNTED_MAX, |most| most as u64);
    let validation_rows = match (held, draft.recipe()?.data.held_out) {
        (Some(rows), _) | (None, HeldOut::Rows(rows)) => rows,
        (None, HeldOut::None) => 0,
        (None, HeldOut::Part(part)) => (part * usable as f64).ceil() as u64,
        (None, HeldOut::Sets(_)) => {
            survey(reader, &planned.data.held_out, validation_max, output)?.rows
        }
    };
    Ok(Split { trained, validation: validation_rows.min(validation_max) })
}

/// Counts the rows of `eval_tasks`; `None` if that names no file.
pub(super) fn task_rows(
    planned: &ResolvedRecipe,
    found: &Survey,
    output: &Output,
) -> Result<Option<u64>, Failure> {
    let Some(file) = &planned.data.tasks else { return Ok(None) };
    let mut reader = FileOptions::of(found.recipe.keys()).reader()?;
    Ok(Some(survey(&mut reader, std::slice::from_ref(file), COUNTED_MAX, output)?.rows))
}
