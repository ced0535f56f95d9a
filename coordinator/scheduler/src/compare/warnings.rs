//! Reasons why the values of runs are not comparable.

use std::collections::BTreeMap;

use fleetune_shared::recipe::HeldOut;
use fleetune_shared::{InputRole, JobId};

use super::files::contents;
use super::report::{Metric, MetricSource};
use super::run::Run;

/// Maximum number of jobs, and of sets of jobs, that a message names.
const NAMED_MAX: usize = 4;

pub(super) fn warnings(runs: &[Run], ranking: &Metric) -> Vec<String> {
    let mut warnings = Vec::new();
    if ranking.source == MetricSource::Training && runs.iter().all(|run| held_out(run).is_none()) {
        warnings.push(
            "no job holds out rows, so they are ranked by the loss of their last training batch; \
             set `eval_dataset` or `test_split_size`"
                .to_owned(),
        );
    }
    let is_split =
        |run: &&Run| matches!(run.recipe.data.held_out, HeldOut::Part(_) | HeldOut::Rows(_));
    if let Some(sets) = split(runs, held_out) {
        warnings.push(format!(
            "the held-out data differ ({sets}), so held-out metrics are not comparable; `fleetune \
             eval --job JOB --data FILE` scores jobs on the same rows"
        ));
    } else if split(runs.iter().filter(is_split), |run| Some(run.recipe.seed)).is_some() {
        warnings.push(
            "the held-out data differ, because `test_split_size` draws its rows by `seed`; with \
             `eval_dataset`, all seeds are measured on the same rows"
                .to_owned(),
        );
    }
    let tasks = |run: &Run| Some(format!("{:?}", run.recipe.file().task.unwrap_or_default()));
    if let Some(sets) = split(runs, tasks) {
        warnings.push(format!("the tasks differ ({sets}), so losses are not comparable"));
    }
    let answers = |run: &Run| {
        let data = &run.recipe.data;
        Some(format!("{:?}", (&data.completion_template, &data.id2label)))
    };
    if let Some(sets) = split(runs, answers) {
        warnings.push(format!(
            "`completion_template` or `id2label` differ ({sets}), so losses are not comparable"
        ));
    }
    let tokenizer = |run: &Run| {
        let mut model = run.job.inputs.iter().filter(|input| input.role == InputRole::Model);
        Some(model.find(|input| input.file.name.as_str() == "tokenizer.json")?.file.blob)
    };
    if let Some(sets) = split(runs, tokenizer) {
        warnings.push(format!(
            "the tokenizers differ ({sets}), so losses per token are not comparable"
        ));
    }
    if let Some(sets) = split(runs, |run| contents(&run.job.inputs, "eval_tasks")) {
        warnings.push(format!("`eval_tasks` differ ({sets}), so their scores are not comparable"));
    }
    warnings
}

/// Describes the held-out rows of a run, apart from the seed that draws them.
fn held_out(run: &Run) -> Option<String> {
    let (data, inputs) = (&run.recipe.data, &run.job.inputs);
    Some(match &data.held_out {
        HeldOut::None => return None,
        HeldOut::Sets(_) => {
            let split = &run.recipe.file().eval_dataset_split;
            format!("{:?}", (contents(inputs, "eval_dataset"), split))
        }
        size => {
            format!("{:?}", (contents(inputs, "dataset_name"), &data.split, data.rows_max, size))
        }
    })
}

/// Divides the runs that have a property by its value, and names the sets if there are several.
fn split<'a, T: Ord>(
    runs: impl IntoIterator<Item = &'a Run>,
    property: impl Fn(&Run) -> Option<T>,
) -> Option<String> {
    let mut sets: BTreeMap<T, Vec<JobId>> = BTreeMap::new();
    for run in runs {
        if let Some(value) = property(run) {
            sets.entry(value).or_default().push(run.job.id);
        }
    }
    let mut sets: Vec<_> = sets.into_values().collect();
    sets.sort();
    let mut named: Vec<String> = sets.iter().take(NAMED_MAX).map(|ids| name_jobs(ids)).collect();
    named.extend((sets.len() > NAMED_MAX).then(|| "…".to_owned()));
    (sets.len() > 1).then(|| named.join("; "))
}

/// Names jobs in a message: `job 3`, `jobs 3, 5`, or `jobs 1, 2, 3, 4 and 7 more`.
#[must_use]
pub fn name_jobs(ids: &[JobId]) -> String {
    let first: Vec<String> = ids.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    match ids.len() {
        1 => format!("job {}", ids[0]),
        0..=NAMED_MAX => format!("jobs {}", first.join(", ")),
        all => format!("jobs {} and {} more", first.join(", "), all - NAMED_MAX),
    }
}
