//! Job as JSON.

use std::collections::BTreeMap;

use fleetune_scheduler::view::Evaluated;
use fleetune_shared::inputs::JobInputs;
use fleetune_shared::provenance::Provenance;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::view::{JobSummary, JobView};
use fleetune_shared::{
    AttemptRecord, Ratio, ResultScores, RewardProgress, Samples, SavedCheckpoint,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::output::job_line::JobLine;
use crate::output::{Section, job_line, to_json, typed_value};

pub(crate) const DETAILS: Section =
    Section::of::<CardJson<'_>>("### Details of a job").without::<JobLine>();
pub(crate) const ATTEMPTS: Section = Section::of::<AttemptJson<'_>>("### Attempts");

/// Adds all details of a job to the JSON of its line in a list. The line keeps its values, so a job
/// that has changed since still matches the list's filter.
fn add_details(line: &mut Value, job: &JobView, loss: Option<f64>) {
    fill(line, details(job, loss));
    line["job_kind"] = to_json(&job.job_kind);
}

/// Returns the JSON of a listed job, with its details if the user may read them.
pub(crate) fn job_json(job: &JobSummary, details: Option<&JobView>) -> Value {
    let mut line = job_line(job);
    if let Some(details) = details {
        add_details(&mut line, details, job.loss);
    }
    line
}

/// Sets the keys that an object lacks, or has as `null`.
pub(super) fn fill(object: &mut Value, more: Value) {
    let (Value::Object(object), Value::Object(more)) = (object, more) else { return };
    for (key, value) in more {
        let known = object.entry(key).or_insert(Value::Null);
        if known.is_null() {
            *known = value;
        }
    }
}

/// Returns the recipe of a job without the keys that no user wrote; null if it has no recipe.
pub(crate) fn shown_recipe(job: &JobView) -> Value {
    let mut recipe: Value = serde_json::from_str(&job.recipe_json).unwrap_or_default();
    if let Value::Object(keys) = &mut recipe {
        keys.retain(|name, _| !Key::named(name).is_some_and(Key::is_internal));
    }
    recipe
}

/// Returns the swept values of a job with their types. Only its `recipe` tells a text of digits from
/// a number.
pub(in crate::output) fn sweep_values<'a>(
    job: &'a JobView,
    recipe: &Value,
) -> BTreeMap<&'a String, Value> {
    let in_recipe = |key: &str| key.split('.').fold(recipe, |value, part| &value[part]);
    job.sweep_keys.iter().map(|(key, text)| (key, typed_value(text, in_recipe(key)))).collect()
}

/// Converts a job to JSON, with its recipe as an object. `loss` is that of the job's [`JobSummary`].
pub(super) fn details(job: &JobView, loss: Option<f64>) -> Value {
    let mut line = JobLine::of(job);
    line.keys.shift_remove("recipe_json");
    let recipe = shown_recipe(job);
    let attempts = job.attempts.iter().map(|record| AttemptJson {
        record,
        family: record.family.name(),
        correction: record.correction.as_f64(),
        error: record.error().map(Ratio::as_f64),
    });
    let mut details = line.into_json(|line| Details {
        line,
        sweep_values: sweep_values(job, &recipe),
        inputs: to_json(&JobInputs(&job.inputs).without_commits()),
        recipe: Value::Null,
        vram_bytes_needed: job.estimate.total().0,
        attempts: attempts.collect(),
        loss,
    });
    // The conversion would copy the recipe, which is most of a job.
    details["recipe"] = recipe;
    details
}

#[derive(Serialize, JsonSchema)]
struct Details<'a> {
    #[serde(flatten)]
    #[schemars(with = "JobView")]
    line: JobLine,
    /// `sweep_keys` with their types, so `8` in place of `"8"`.
    sweep_values: BTreeMap<&'a String, Value>,
    /// The input files, each with `role`, `name`, `blob` and `bytes`.
    inputs: Value,
    /// The recipe.
    recipe: Value,
    vram_bytes_needed: u64,
    /// [The latest attempts that have ended](#attempts).
    attempts: Vec<AttemptJson<'a>>,
    loss: Option<f64>,
}

/// Each item of `attempts` has these keys.
#[derive(Serialize, JsonSchema)]
struct AttemptJson<'a> {
    #[serde(flatten)]
    record: &'a AttemptRecord,
    /// Family of the GPU.
    family: &'a str,
    /// Factor that earlier attempts gave the estimate.
    correction: f64,
    /// Relative error of the corrected estimate, for an attempt that has finished.
    error: Option<f64>,
}

/// `job show`, `submit --wait` and `submit --follow` print one job with the keys above and these.
/// In `job list`, `job cancel`, `job stop`, `job wait`, `job priority` and sweeps, the jobs that
/// you may read have them too, except `losses`, `scores`, `eval_metrics`, `initial_eval_metrics`,
/// `step_rewards` and `samples`.
#[derive(Serialize, JsonSchema)]
pub(super) struct CardJson<'a> {
    #[serde(flatten)]
    #[schemars(with = "Details<'static>")]
    pub(super) job: Value,
    /// `evaluates.job`, `evaluates.data`: The evaluated job and the files of the data, only in
    /// `job show` of an evaluation.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Value")]
    pub(super) evaluates: Option<&'a Evaluated>,
    /// [What the result is made from](#provenance), only in `job show` of a job that makes weights
    /// or rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) provenance: Option<&'a Provenance>,
    /// Why the earlier stages could not be read, only if that has failed. `provenance` then lacks
    /// them, and for a merge also the base and the data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) provenance_error: Option<&'a str>,
    /// The named checkpoints of a loop, each with `path`, `artifact`, `saved_ms` and `ttl_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Value")]
    pub(super) saves: Option<&'a [SavedCheckpoint]>,
    /// What the sandbox has refused to the job's Python files, if anything. Only `job show` and a
    /// submission that waits have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) sandbox_warnings: Option<&'a Vec<String>>,
    /// The loss of each step.
    pub(super) losses: &'a [f64],
    /// The evaluation of the kept weights, only for a training job that has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) scores: Option<&'a ResultScores>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rewards: Option<RewardProgress>,
    /// All metrics of the last evaluation, such as `eval_loss`.
    pub(super) eval_metrics: BTreeMap<String, f64>,
    /// The metrics before the first step, from tasks and from `eval_on_start`; absent without
    /// either.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) initial_eval_metrics: Option<&'a BTreeMap<String, f64>>,
    /// `step_rewards`, `samples`: The mean reward of each step, and the latest
    /// [sample completions](#sample-completions) or `null`, only for a job that learns from
    /// rewards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) step_rewards: Option<&'a [Option<f64>]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) samples: Option<Option<&'a Samples>>,
}
