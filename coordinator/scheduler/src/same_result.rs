//! The rule by which earlier work counts: two trainings give the same result if their keys and the contents
//! of their inputs are equal, however their recipes spell the paths.

use fleetune_shared::inputs::JobInputs;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::{Fact, Key, Topic};
use fleetune_shared::registry::{ModelVersion, WeightsKey, as_test_of_origin};
use fleetune_shared::score_rules::may_be_outdated;
use fleetune_shared::{FailureKind, Input, InputSlot, JobSpec, Work};
use serde_json::Value;

use crate::state::{Job, Phase};

/// Keys of a training, with the files that its paths stand for.
pub(crate) type Written<'a> = (&'a RecipeKeys, &'a [Input]);

/// Returns the keys that can change the weights, scores or files of a result.
pub(crate) fn keys_of_result() -> impl Iterator<Item = &'static Key> {
    Key::all().filter(|key| {
        !key.schedules() && key.topic() != Topic::Checkpoints && !key.has(Fact::Speed)
    })
}

/// Returns whether a key makes two trainings differ, given whether its value `differs` as it is spelled. `job:sft`
/// and `job:7` may name the same files, which the caller compares.
pub(crate) fn is_changed(key: &Key, differs: bool, a: Written<'_>, b: Written<'_>) -> bool {
    let is_rewards = key.name() == "rewards";
    if !is_rewards && !key.has(Fact::Path) {
        return differs;
    }
    // Two reward models may have exchanged their contents, which the list of all files does not show.
    let may_differ = differs || (is_rewards && !a.0.differs_in(b.0, key));
    let [a, b] = [a, b].map(|(recipe, inputs)| {
        let mut value = recipe.written(key)?;
        if is_rewards {
            name_models_by_content(&mut value, JobInputs(inputs));
        } else {
            erase_paths(&mut value);
        }
        Some(value)
    });
    may_differ && a != b
}

/// Empties each path but those with a split or a slice, which choose among the rows of their files.
fn erase_paths(value: &mut Value) {
    match value {
        Value::String(path) if !path.contains(['#', '[']) => path.clear(),
        Value::Array(paths) => paths.iter_mut().for_each(erase_paths),
        _ => {}
    }
}

fn name_models_by_content(rewards: &mut Value, inputs: JobInputs<'_>) {
    for entry in rewards.as_array_mut().into_iter().flatten() {
        let Some(Value::String(name)) = entry.get_mut("model") else { continue };
        let slot = InputSlot::RewardModel(name.clone());
        if let Some(digest) = inputs.digest_of(|input| input.fills(&slot)) {
            *name = digest;
        }
    }
}

/// Returns the [`keys_of_result`] in which two trainings differ on the model of `b`; `None` for other work.
pub(crate) fn changed_keys<'a>(
    a: &'a JobSpec,
    b: &'a JobSpec,
) -> Option<impl Iterator<Item = &'static Key> + use<'a>> {
    let [then, now] = [a.recipe()?, b.recipe()?].map(|recipe| recipe.clone().as_run_on(&b.model));
    Some(keys_of_result().filter(move |key| {
        is_changed(key, key.differs(&then, &now), (then.keys(), &a.inputs), (now.keys(), &b.inputs))
    }))
}

/// Returns whether `job` gives, or would have given, all that a job with `spec` gives.
pub(crate) fn does_work_of(job: &Job, spec: &JobSpec) -> bool {
    if job.spec.user != spec.user
        || !JobInputs(job.spec.inputs()).counts_for(JobInputs(&spec.inputs))
    {
        return false;
    }
    let earlier = job.spec.to_spec();
    match (&earlier.work, &spec.work) {
        (Work::Train { recipe: then }, Work::Train { recipe: now }) => {
            then.keys().reads_rows_like(now.keys())
                && changed_keys(&earlier, spec).is_some_and(|mut keys| keys.next().is_none())
        }
        (Work::Eval(_), _)
            if let Phase::Succeeded { artifact, summary, .. } = &job.phase
                && may_be_outdated(JobInputs(&earlier.inputs), artifact, summary) =>
        {
            false
        }
        (Work::Eval(a), Work::Eval(b)) => a.counts_for(b),
        (a, b) => a == b,
    }
}

/// Does the same for the evaluation `spec` of a `version`, and a `job` that has evaluated the result which
/// became that version.
pub(crate) fn tests_origin_of(job: &Job, spec: &JobSpec, version: &ModelVersion) -> bool {
    let inputs = job.spec.inputs();
    if !job.spec.kind().makes_scores() || !version.weights.has_key(&WeightsKey::of_inputs(inputs)) {
        return false;
    }
    let Work::Eval(done) = job.spec.to_spec().work else { return false };
    as_test_of_origin((spec, &version.prompts), (&done, inputs))
        .is_some_and(|it| does_work_of(job, &it))
}

/// Returns whether a job has failed by its input or its memory, so that its checkpoint would lead to the same failure.
pub(crate) fn is_doomed(job: &Job) -> bool {
    use FailureKind::{Diverged, Input, OutOfMemory};
    let kind = job.failure.as_ref().and_then(|failure| failure.kind);
    job.phase == Phase::Failed && matches!(kind, Some(Diverged | Input | OutOfMemory))
}

/// Returns the step from which a new job continues `job` by itself.
pub(crate) fn resumable_step(job: &Job) -> Option<u64> {
    job.resumable_checkpoint().filter(|_| !is_doomed(job)).map(|checkpoint| checkpoint.step)
}

/// Returns `spec` as the job that continues the trial of `earlier`. It keeps the earlier recipe if the checkpoint
/// depends on that, as after `job resume` of a trial that had run out of memory.
pub(crate) fn resuming(earlier: &Job, spec: JobSpec) -> JobSpec {
    let JobSpec { work, estimates, inputs, .. } = earlier.spec.to_spec();
    let Work::Train { recipe: then } = &work else { return spec };
    match spec.recipe().map(|now| now.keys().check_resumes(then.keys(), Some(&spec.model))) {
        Some(Ok(())) => spec,
        _ => JobSpec { work, estimates, inputs, ..spec },
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::{ModelSpec, Recipe};

    use super::*;

    #[test]
    fn a_stage_is_reused_unless_a_key_changes_its_result() {
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
            "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
            "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        let job = |keys: &str| {
            let data = if keys.contains("dataset_name") { "" } else { "dataset_name: d" };
            let text = format!("model_name_or_path: m\neval_dataset: e\n{data}\n{keys}");
            let work = Work::Train { recipe: Box::new(Recipe::read(&text).unwrap()) };
            JobSpec::new(String::new(), work, Vec::new(), model.clone())
        };
        let is_reused = |keys| changed_keys(&job(""), &job(keys)).unwrap().next().is_none();
        let same = ["save_total_limit: 5", "anti_affinity: a", "seed: 42", "max_length: 512"];
        assert_eq!(same.map(is_reused), [true; 4]);
        let other = ["seed: 1", "max_length: 64", "eval_steps: 5", "add_tokens: [a]"];
        assert_eq!(other.map(is_reused), [false; 4]);
        let paths = ["dataset_name: ./d", "dataset_name: 'd#train[:9]'", "init_adapter: a"];
        assert_eq!(paths.map(is_reused), [true, false, false]);
    }
}
