//! Work as its readers see it: whole, but with placeholders for the secrets of its recipe.
//!
//! Only the owner sees those secrets. Admins do not, so what they change for an owner gets them back here.

use fleetune_scheduler::state::Job;
use fleetune_shared::recipe::secrets::{has_placeholder, hide_value, public_values, restore_value};
use fleetune_shared::recipe::{RecipeError, RecipeKeys};
use fleetune_shared::reward_permissions::without_commands;
use fleetune_shared::view::{Explanation, JobSummary, JobView};
use fleetune_shared::{JobSpec, PipelineView, SweepSpec, SweepView, Work};

use crate::error::Error;

pub(super) fn hide_in_job(job: &Job, view: &mut JobView) {
    let keys = job.spec.to_recipe().map(|recipe| recipe.keys().clone().with_placeholders());
    view.recipe_json = keys.and_then(|it| serde_json::to_string(&it).ok()).unwrap_or_default();
    view.sweep_keys = public_values(&view.sweep_keys);
    hide_commands(view.waiting.iter_mut().chain(view.failure.iter_mut().map(|it| &mut it.message)));
}

pub(super) fn hide_in_summary(line: &mut JobSummary) {
    line.sweep_keys = public_values(&line.sweep_keys);
    hide_commands(line.waiting.iter_mut().chain(line.failure.iter_mut().map(|it| &mut it.message)));
}

pub(super) fn hide_in_explanation(why: &mut Explanation) {
    let Explanation { summary, gpus, hint, start_note, .. } = why;
    let reasons = gpus.iter_mut().flat_map(|gpu| &mut gpu.reason);
    hide_commands(reasons.chain([summary]).chain(hint).chain(start_note));
}

pub(super) fn hide_in_sweep(sweep: &mut SweepView) {
    for trial in &mut sweep.trials {
        trial.values = public_values(&trial.values);
        hide_commands(&mut trial.excluded);
    }
    hide_commands(&mut sweep.note);
    sweep.best_values = public_values(&sweep.best_values);
    hide_commands(sweep.losses.message.iter_mut().chain(&mut sweep.end_note));
}

pub(super) fn hide_in_pipeline(pipeline: &mut PipelineView) {
    hide_commands(pipeline.stages.iter_mut().flat_map(|stage| &mut stage.message));
    hide_commands(&mut pipeline.end_note);
}

/// Hides the commands in texts that may say which permission a job waits for.
fn hide_commands<'a>(texts: impl IntoIterator<Item = &'a mut String>) {
    texts.into_iter().for_each(|text| *text = without_commands(text));
}

pub(super) fn hidden_job_spec(spec: JobSpec) -> Result<JobSpec, Error> {
    let spec = JobSpec { sweep_keys: public_values(&spec.sweep_keys), ..spec };
    with_keys(spec, RecipeKeys::with_placeholders)
}

pub(super) fn hidden_sweep_spec(mut spec: SweepSpec) -> SweepSpec {
    let values = spec.inputs.iter_mut().flat_map(|inputs| &mut inputs.values);
    values.for_each(|(key, value)| hide_value(key, value));
    SweepSpec { recipe: spec.recipe.with_placeholders(), ..spec }
}

/// Returns a job that resumes or retries `earlier` for the same owner, with the secrets of `earlier`.
/// Only that owner and admins can submit under the owner's name.
pub(super) fn restored_job(mut spec: JobSpec, earlier: Option<&Job>) -> Result<JobSpec, Error> {
    let Some(earlier) = earlier.filter(|job| job.spec.user == spec.user) else { return Ok(spec) };
    let values = &earlier.spec.sweep_keys;
    for ((key, hidden), original) in public_values(values).into_iter().zip(values.values()) {
        if let Some(value) = spec.sweep_keys.get_mut(&key).filter(|value| **value == hidden) {
            value.clone_from(original);
        }
    }
    let is_hidden = spec.recipe().is_some_and(|it| has_placeholder(&it.canonical_json()));
    match is_hidden.then(|| earlier.spec.to_recipe()).flatten() {
        Some(original) => with_keys(spec, |keys| keys.with_secrets_of(original.keys())),
        None => Ok(spec),
    }
}

/// Returns the new specification of a sweep with the secrets of its stored one.
pub(super) fn restored_sweep(mut spec: SweepSpec, stored: &SweepSpec) -> SweepSpec {
    for (inputs, originals) in spec.inputs.iter_mut().zip(&stored.inputs) {
        for (key, value) in &mut inputs.values {
            originals.values.get(key).into_iter().for_each(|it| restore_value(key, value, it));
        }
    }
    SweepSpec { recipe: spec.recipe.with_secrets_of(&stored.recipe), ..spec }
}

/// Returns an error if a submitted recipe has a placeholder.
pub(super) fn require_own(keys: Option<&RecipeKeys>) -> Result<(), Error> {
    keys.map_or(Ok(()), RecipeKeys::check_own_secrets).map_err(invalid)
}

fn with_keys(
    mut spec: JobSpec,
    change: impl FnOnce(RecipeKeys) -> RecipeKeys,
) -> Result<JobSpec, Error> {
    if let Work::Train { recipe } = &mut spec.work {
        **recipe = change(recipe.keys().clone()).into_accepted().map_err(invalid)?;
    }
    Ok(spec)
}

fn invalid(error: RecipeError) -> Error {
    Error::Invalid(error.to_string())
}
