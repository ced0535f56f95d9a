//! Job as JSON.

use std::collections::BTreeMap;

use fleetune_shared::Ratio;
use fleetune_shared::inputs::JobInputs;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::view::{JobSummary, JobView};
use serde_json::{Value, json};

use crate::output::time::with_times;
use crate::output::typed_value;

/// Adds all details of a job to the JSON of its line in a list. The line keeps its values, so a job
/// that has changed since still matches the list's filter.
pub(crate) fn add_details(line: &mut Value, job: &JobView) {
    fill(line, details(job));
    line["job_kind"] = json!(job.job_kind);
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

/// Converts a job to JSON, with its recipe as an object.
pub(super) fn details(job: &JobView) -> Value {
    let mut value = with_times(serde_json::to_value(job).unwrap_or_default());
    if let Value::Object(map) = &mut value {
        let recipe = shown_recipe(job);
        let in_recipe = |key: &str| key.split('.').fold(&recipe, |value, part| &value[part]);
        let swept =
            job.sweep_keys.iter().map(|(key, text)| (key, typed_value(text, in_recipe(key))));
        map.insert("sweep_values".into(), json!(swept.collect::<BTreeMap<_, _>>()));
        map.insert("inputs".into(), json!(JobInputs(&job.inputs).without_commits()));
        map.shift_remove("recipe_json");
        map.insert("recipe".into(), recipe);
        map.insert("vram_bytes_needed".into(), job.estimate.total().0.into());
        for (value, record) in
            map["attempts"].as_array_mut().into_iter().flatten().zip(&job.attempts)
        {
            value["family"] = record.family.name().into();
            value["correction"] = record.correction.as_f64().into();
            value["error"] = record.error().map(Ratio::as_f64).into();
        }
        map.insert("loss".into(), JobSummary::from(job).loss.into());
    }
    value
}

/// Section of [the JSON reference](crate::output::json_keys).
pub(crate) const JSON_KEYS: &str = "\
### Details of a job

`job show`, `submit --wait` and `submit --follow` print one job with the keys above and these.
In `job list`, `job cancel`, `job stop`, `job wait`, `job priority` and sweeps, the jobs that you may
read have them too, except `losses`, `scores`, `eval_metrics`, `initial_eval_metrics`,
`step_rewards` and `samples`.

- `recipe`: The recipe.
- `model`: The configuration of the base model.
- `inputs`: The input files, each with `role`, `name`, `blob` and `bytes`.
- `sweep_values`: `sweep_keys` with their types, so `8` in place of `\"8\"`.
- `latest`: [The metrics of the last step](#metrics-and-logs).
- `losses`: The loss of each step.
- `scores.step`, `scores.metrics`: The step of the kept weights and the metrics of their
    evaluation, only for a training job that has succeeded.
- `eval_metrics`: All metrics of the last evaluation, such as `eval_loss`.
- `initial_eval_metrics`: The metrics before the first step, from tasks and from `eval_on_start`;
    absent without either.
- `step_rewards`, `samples`: The mean reward of each step, and the latest
    [sample completions](#sample-completions) or `null`, only for a job that learns from rewards.
- `summary`: [The totals](#summary-of-a-run) of a job that has succeeded.
- `checkpoint`: [The files](#files-and-lineage) of the last checkpoint, while they are stored.
- `saves`: The named checkpoints of a loop, each with `path`, `artifact`, `saved_ms` and `ttl_ms`.
- `sandbox_warnings`: What the sandbox has refused to the job's Python files, if anything. Only
    `job show` and a submission that waits have it.
- `stop.weights`, `stop.reason`: For a job that was stopped, whether it keeps the `best` or the
    `latest` weights, and the cause.
- `resumed_from`: The job from whose checkpoint it started.
- `files_removed`: The time at which its stored files were removed.
- `served`: True while its weights are [being served](job-rules.md#removals), and else absent. Lists
    lack it.
- `retention.expires_ms`, `retention.kept_by`, `retention.keep_tags`: When its files expire, or else
    the tag, work or server that keeps them, and all tags that keep a job. Lists lack them, and so does a
    job to which no time of retention applies.
- `check.warnings`: The faults that [the check of its result](evaluation.md#the-check-of-a-result) has
    found. Only a training that has succeeded has `check`, and lists lack it.
- `check.notes`: What the rows were too few to show; absent if there is no such doubt.
- `check.answers`: Up to three answers, each with its `prompt`, and `answer`, `base` and `expected`.
- `evaluations`: The jobs that have evaluated its weights, oldest first.
- `evaluates.job`, `evaluates.data`: The evaluated job and the files of the data, only in
    `job show` of an evaluation.
- `estimate`: [The parts of the memory estimate](#parts-of-an-estimate).
- `attempts`: [The latest attempts that have ended](#attempts).
- `oom_retry`: [How the job is tried since it ran out of memory](#retries-after-oom).";

/// Section of [the JSON reference](crate::output::json_keys).
pub(crate) const ATTEMPT_KEYS: &str = "\
### Attempts

- `attempt`, `agent`, `family`: The attempt's number, its agent and the family of its GPU.
- `started_ms`, `ended_ms`: When its memory was reserved and released.
- `end`: `finished`, `out_of_memory`, `failed`, or `released` if it was preempted, cancelled or
    lost.
- `vram_bytes_estimated`, `correction`, `vram_bytes_reserved`: The estimate for the recipe, the
    factor that earlier attempts gave it, and the reserved memory.
- `vram_bytes_batch_estimate`: The uncorrected estimate for the largest micro-batch that ran.
- `vram_bytes_peak`, `peak_source`: The measured peak, and what measured it.
- `error`: The relative error of the corrected estimate, for an attempt that has finished.";
