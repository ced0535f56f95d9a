//! Agreement between the work of a job and its inputs. `subject` names the job in messages.

use std::collections::HashSet;

use fleetune_shared::inputs::python_parts;
use fleetune_shared::recipe::keys::SlotKind;
use fleetune_shared::recipe::settings::user_code::{HasUserCode, named_files};
use fleetune_shared::{Input, InputRole, InputSlot, JobSpec, Recipe, RewardModelName, Work};

use super::error::{AdmitError, limit_files};

/// Maximum number of input files of a job.
pub const INPUTS_PER_JOB_MAX: usize = 1000;

/// Returns an error if there are too many files, or two with the same path.
pub(super) fn check_names(subject: &str, inputs: &[Input]) -> Result<(), AdmitError> {
    limit_files(inputs.len(), INPUTS_PER_JOB_MAX)?;
    let mut seen = HashSet::new();
    match inputs.iter().find(|input| !seen.insert((input.role, &input.file.name))) {
        None => Ok(()),
        Some(Input { file, .. }) => {
            Err(AdmitError::Invalid(format!("{subject} has two input files named `{}`", file.name)))
        }
    }
}

/// Returns an error if a slot has no files and is not `provided` by an earlier stage, or if a trainer
/// would read files that the recipe does not name.
pub(super) fn check_slots(
    subject: &str,
    spec: &JobSpec,
    provided: &[InputSlot],
) -> Result<(), AdmitError> {
    let inputs = &spec.inputs;
    let lacks = |slot: &InputSlot| match slot {
        _ if provided.contains(slot) => false,
        InputSlot::RewardModel(name) => {
            !matches!(&spec.work, Work::Train { recipe } if RewardModelName(name).is_ready(recipe, inputs))
        }
        InputSlot::RewardFile(file) if !named_files(spec.python_functions(), file).is_empty() => {
            python_parts(inputs, file).is_empty()
        }
        _ => !inputs.iter().any(|input| input.fills(slot)),
    };
    let slots = || inputs.iter().map(Input::slot).chain(provided.iter().cloned());
    let has_rows = || slots().any(|it| matches!(it, InputSlot::Training(_) | InputSlot::HeldOut));
    let why = match &spec.work {
        Work::Train { recipe } => {
            let mut slots = recipe.input_slots();
            let sets = sets_needed(recipe, inputs);
            slots.retain(|slot| !is_set_beyond(slot, sets));
            match (slots.iter().find(|slot| lacks(slot)), unnamed(recipe, inputs, provided)) {
                (Some(slot), _) => format!(
                    "lacks the files of {slot}; the command line uploads them with its recipe"
                ),
                (None, Some(slot)) => format!(
                    "has files of {slot}, which its recipe does not name; leave them out, or name them"
                ),
                (None, None) => return Ok(()),
            }
        }
        _ if lacks(&InputSlot::Model) => "lacks the files of its model".into(),
        Work::Merge(_) if lacks(&InputSlot::Adapter) => "lacks the files of its adapter".into(),
        Work::Eval(_) if !has_rows() => "lacks the file with its tasks".into(),
        Work::Merge(_) | Work::Eval(_) | Work::Serve(_) => return Ok(()),
    };
    Err(AdmitError::Invalid(format!("{subject} {why}")))
}

/// Returns the number of data sets that need files of their own. Sets that are only concatenated
/// may share the last number, as after `sweep best --submit`.
fn sets_needed(recipe: &Recipe, inputs: &[Input]) -> usize {
    let slots = inputs.iter().map(Input::slot).filter(|slot| slot.kind() == SlotKind::Training);
    let (files, last) = slots.fold((0, 0), |(files, last), it| (files + 1, it.set().max(last)));
    if recipe.data.mixing.is_none() && files > 1 { last + 1 } else { recipe.data.paths.len() }
}

/// Returns a slot whose files would change a run without its recipe saying so. A trainer passes over
/// held-out rows, tasks and reward models that the recipe lacks.
fn unnamed(recipe: &Recipe, inputs: &[Input], provided: &[InputSlot]) -> Option<InputSlot> {
    let has_adapter = provided.contains(&InputSlot::Adapter)
        || inputs.iter().any(|input| input.role == InputRole::Adapter);
    if has_adapter && recipe.init_adapter.is_none() {
        return Some(InputSlot::Adapter);
    }
    inputs.iter().map(Input::slot).find(|slot| is_set_beyond(slot, recipe.data.paths.len()))
}

/// Returns whether a slot is a training set after the first `sets`, of which a loop has none.
fn is_set_beyond(slot: &InputSlot, sets: usize) -> bool {
    slot.kind() == SlotKind::Training && slot.set() >= sets
}
