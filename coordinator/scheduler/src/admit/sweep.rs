//! Admission of a sweep, alone or as a stage.

use fleetune_shared::recipe::keys::{Key, SlotKind};
use fleetune_shared::{Device, InputSlot, JobSpec, SweepInputs, SweepSpec};
use serde_json::Value;

use super::error::{AdmitError, limit_files};
use super::inputs::check_names;
use super::job;
use crate::state::{State, Values};
use crate::sweep::{jobs_to_check, with_values};

/// Maximum number of input files of all trials.
const INPUTS_MAX: usize = 10_000;

/// Valid sweep or pipeline with its defaults.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Admitted<T> {
    /// Specification for the log.
    pub spec: T,
    /// One for a sweep, and one for each stage of a pipeline.
    pub parts: Vec<Part>,
}

/// Jobs of a sweep or a stage, as far as they are known before it begins.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Part {
    /// Name in messages, such as "stage `dpo`".
    pub subject: String,
    /// Its job, or one trial of those whose checks have the same outcome.
    pub jobs: Vec<JobSpec>,
    /// Whether the jobs need no result of an earlier stage.
    pub has_all_inputs: bool,
}

/// Checks a new sweep, and decides the default data type of its trials. Builds up to a thousand
/// recipes.
///
/// # Errors
/// If the search or a trial is invalid, or a swept key chooses files that the inputs do not vary.
pub fn sweep(state: &State, spec: SweepSpec) -> Result<Admitted<SweepSpec>, AdmitError> {
    let subject = format!("sweep `{}`", spec.name);
    let (spec, jobs) = admit(state, &subject, spec, &[])?;
    Ok(Admitted { spec, parts: vec![Part { subject, jobs, has_all_inputs: true }] })
}

/// Admits a sweep for which earlier stages fill the `provided` slots.
pub(super) fn admit(
    state: &State,
    subject: &str,
    mut spec: SweepSpec,
    provided: &[InputSlot],
) -> Result<(SweepSpec, Vec<JobSpec>), AdmitError> {
    limit_files(spec.inputs.iter().map(|inputs| inputs.files.len()).sum(), INPUTS_MAX)?;
    spec.inputs.iter().try_for_each(|inputs| check_names(subject, &inputs.files))?;
    let invalid = |why| AdmitError::Invalid(format!("{subject}: {why}"));
    // The error of the whole sweep says more than that of its first trial.
    let first = with_values(&spec.recipe, &Values::new());
    let device = first.as_ref().ok().map(|first| state.default_device(&first.requirements));
    spec.dtype_for = device.filter(|device| *device != Device::Cpu);
    let jobs = jobs_to_check(&spec).map_err(invalid)?;
    first.map_err(|error| invalid(error.to_string()))?;
    check_varied_files(&spec, provided).map_err(invalid)?;
    jobs.iter().try_for_each(|trial| job::check(subject, trial, provided))?;
    Ok((spec, jobs))
}

/// Returns an error if a trial would get the files of another value than its own.
fn check_varied_files(spec: &SweepSpec, provided: &[InputSlot]) -> Result<(), String> {
    // Reward models are found by their names, so the check of each trial covers them.
    for key in Key::all().filter(|key| !matches!(key.slots(), [] | [SlotKind::RewardModel])) {
        let name = key.name();
        let Some(choices) = spec.recipe.swept(name).and_then(|it| it.choices()) else { continue };
        let is_provided = provided.iter().any(|slot| key.slots().contains(&slot.kind()));
        let written = key.written(&spec.recipe).unwrap_or_default();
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
                false => "none were uploaded for it; submit the sweep with Fleetune 0.4.0 or later",
            };
            return Err(format!("the swept `{name}: {choice}` needs files of its own, and {why}"));
        }
    }
    Ok(())
}
