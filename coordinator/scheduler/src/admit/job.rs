//! Admission of one job, alone or as a stage.

use fleetune_shared::inputs::JobInputs;
use fleetune_shared::recipe::RecipeError;
use fleetune_shared::recipe::idle_gpus::refuse_first_part;
use fleetune_shared::{InputSlot, JobSpec};

use super::error::AdmitError;
use super::inputs::{check_names, check_slots};
use crate::state::State;

/// Checks a new job, and returns it with its defaults and estimates.
///
/// # Errors
/// If its recipe is not supported, does not fit its model, or disagrees with its inputs.
pub fn job(state: &State, spec: JobSpec) -> Result<JobSpec, AdmitError> {
    admit(state, &format!("job `{}`", spec.name), spec, &[])
}

/// Checks a job whose inputs are not known yet, for a plan.
///
/// # Errors
/// If its recipe is not supported or does not fit its model.
pub fn job_without_inputs(state: &State, spec: JobSpec) -> Result<JobSpec, AdmitError> {
    let subject = format!("job `{}`", spec.name);
    let spec = fitted(state, &subject, spec)?;
    check_supported(&subject, &spec).map(|()| spec)
}

/// Admits a job for which earlier stages fill the `provided` slots.
pub(super) fn admit(
    state: &State,
    subject: &str,
    mut spec: JobSpec,
    provided: &[InputSlot],
) -> Result<JobSpec, AdmitError> {
    let is_inline = spec.recipe().is_some_and(|recipe| recipe.data.chat_template.is_some());
    spec.inputs = JobInputs(&spec.inputs).corrected(is_inline);
    let spec = fitted(state, subject, spec)?;
    check(subject, &spec, provided).map(|()| spec)
}

/// Checks a job or a trial whose recipe is fitted to its model.
pub(super) fn check(
    subject: &str,
    spec: &JobSpec,
    provided: &[InputSlot],
) -> Result<(), AdmitError> {
    check_supported(subject, spec)?;
    check_slots(subject, spec, provided)
}

/// Fits a job to its model, which also rules out an overflow of its estimates.
fn fitted(state: &State, subject: &str, spec: JobSpec) -> Result<JobSpec, AdmitError> {
    if spec.kind().serves() {
        let message = "a server is not submitted; a request to /v1/chat/completions starts one";
        return Err(AdmitError::Invalid(message.into()));
    }
    if let Some(Err(why)) = spec.recipe().map(|recipe| refuse_first_part(recipe.keys())) {
        return Err(AdmitError::Invalid(format!("{subject}: {why}")));
    }
    check_names(subject, &spec.inputs)?;
    state.with_defaults(spec).map_err(|error| invalid(subject, &error))
}

/// Refuses a loop as a trial or a stage, which no script would drive.
pub(super) fn require_unattended(subject: &str, spec: &JobSpec) -> Result<(), AdmitError> {
    let Some(recipe) = spec.recipe() else { return Ok(()) };
    let checked = recipe.keys().require_standalone();
    checked.map_err(|why| AdmitError::Invalid(format!("{subject}: {why}")))
}

fn check_supported(subject: &str, spec: &JobSpec) -> Result<(), AdmitError> {
    let Some(recipe) = spec.recipe() else { return Ok(()) };
    recipe.check_supported().map_err(|error| invalid(subject, &error))
}

fn invalid(subject: &str, error: &RecipeError) -> AdmitError {
    AdmitError::Invalid(format!("{subject}: {error}"))
}
