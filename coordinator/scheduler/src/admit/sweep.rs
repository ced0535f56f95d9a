//! Admission of a sweep, alone or as a stage.

use fleetune_shared::recipe::keys::{Key, SlotKind};
use fleetune_shared::{Device, InputSlot, JobSpec, SweepInputs, SweepSpec};
use serde_json::Value;

use super::error::{AdmitError, limit_files};
use super::inputs::check_names;
use super::job;
use super::part::{Admitted, KEPT_BYTES_MAX, Part};
use crate::state::{State, Values};
use crate::sweep::jobs_to_check;
use crate::sweep::trials::with_values;

/// Maximum number of input files of all trials.
pub const INPUTS_MAX: usize = 10_000;

/// Checks a new sweep, and decides the default data type of its trials. Builds up to a thousand
/// recipes.
///
/// # Errors
/// If the search or a trial is invalid, or a swept key chooses files that the inputs do not vary.
pub fn sweep(state: &State, spec: SweepSpec) -> Result<Admitted<SweepSpec>, AdmitError> {
    let subject = format!("sweep `{}`", spec.name);
    let (mut part, mut bytes_left) = (Part::new(subject.clone(), true), KEPT_BYTES_MAX);
    let spec = admit(state, &subject, spec, &[], |job| part.add(state, job, &mut bytes_left))?;
    Ok(Admitted { spec, parts: vec![part] })
}

/// Admits a sweep for which earlier stages fill the `provided` slots, and visits its checked trials.
pub(super) fn admit(
    state: &State,
    subject: &str,
    mut spec: SweepSpec,
    provided: &[InputSlot],
    mut visit: impl FnMut(JobSpec),
) -> Result<SweepSpec, AdmitError> {
    limit_files(spec.inputs.iter().map(|inputs| inputs.files.len()).sum(), INPUTS_MAX)?;
    spec.inputs.iter().try_for_each(|inputs| check_names(subject, &inputs.files))?;
    let invalid = |why| AdmitError::Invalid(format!("{subject}: {why}"));
    // The error of the whole sweep says more than that of its first trial.
    let first = with_values(&spec.recipe, &Values::new());
    let device = first.as_ref().ok().map(|first| state.default_device(&first.requirements));
    spec.dtype_for = device.filter(|device| *device != Device::Cpu);
    let mut checked = Ok(());
    let check = |trial| {
        if checked.is_ok() {
            checked = job::check(subject, &trial, provided)
                .and_then(|()| job::require_unattended(subject, &trial))
                .map(|()| visit(state.offloaded_if_needed(trial)));
        }
    };
    jobs_to_check(&spec, check).map_err(invalid)?;
    first.map_err(|error| invalid(error.to_string()))?;
    check_varied_files(&spec, provided).map_err(invalid)?;
    checked.map(|()| spec)
}

/// Returns an error if a trial would get the files of another value than its own.
fn check_varied_files(spec: &SweepSpec, provided: &[InputSlot]) -> Result<(), String> {
    let recipe = &spec.recipe;
    // Reward models are found by their names, so the check of each trial covers them.
    for key in Key::all().filter(|key| !matches!(key.slots(), [] | [SlotKind::RewardModel])) {
        let name = key.name();
        let Some(choices) = recipe.swept(name).and_then(|it| it.choices()) else { continue };
        let is_provided = provided.iter().any(|slot| key.slots().contains(&slot.kind()));
        let written = recipe.written(key).unwrap_or_default();
        let has_files = |choice: &Value| {
            let is_for_it = |inputs: &&SweepInputs| inputs.values.get(name) == Some(choice);
            // A trial takes the first entry that fits.
            let first = spec.inputs.iter().find(is_for_it);
            !is_provided
                && first.and_then(|it| spec.inputs_of(&it.values)).filter(is_for_it).is_some()
        };
        if let Some(choice) = choices.iter().find(|it| **it != written && !has_files(it)) {
            let why = match is_provided {
                true => "an earlier stage provides them; make a stage for each value",
                false => "none were uploaded for it",
            };
            return Err(format!("the swept `{name}: {choice}` needs files of its own, and {why}"));
        }
    }
    Ok(())
}
