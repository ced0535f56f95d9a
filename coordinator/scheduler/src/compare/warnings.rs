//! Reasons why the values of runs are not comparable.

use std::collections::BTreeMap;

use fleetune_shared::internal::{HasKeys, HasKind};
use fleetune_shared::recipe::keys::{Fact, SlotKind};
use fleetune_shared::recipe::{HeldOut, OverLength};
use fleetune_shared::{InputRole, JobId};

use super::files::contents;
use super::keys::Settings;
use super::report::{Metric, MetricSource};
use super::run::Run;

/// Maximum number of jobs, and of sets of jobs, that a message names.
const NAMED_MAX: usize = 4;

/// `keys` are those that differ, and `settings` their values in each run.
pub(super) fn warnings(
    runs: &[Run],
    keys: &[String],
    settings: &[Settings],
    ranking: &Metric,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if runs.iter().any(|run| run.recipe.kind().is_scripted()) {
        warnings.push(
            "the script of a loop chooses its rows and its loss, so losses may not be comparable; \
             `fleetune eval --job JOB --data FILE` scores jobs on the same rows"
                .to_owned(),
        );
    } else if ranking.source == MetricSource::Training
        && runs.iter().all(|run| held_out(run).is_none())
    {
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
    let tasks =
        split(runs, |run| Some(format!("{:?}", run.recipe.keys().task.unwrap_or_default())));
    match tasks {
        Some(sets) => {
            warnings.push(format!("the tasks differ ({sets}), so losses are not comparable"));
        }
        None => warnings.extend(of_keys(runs, keys, settings)),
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
    if let Some(sets) = split(runs, |run| contents(&run.job.inputs, SlotKind::Tasks)) {
        warnings.push(format!("`eval_tasks` differ ({sets}), so their scores are not comparable"));
    }
    warnings
}

/// Returns a warning for each kind of metric whose meaning differs between runs of one task.
fn of_keys(runs: &[Run], keys: &[String], settings: &[Settings]) -> Vec<String> {
    let has_rewards = runs.iter().any(|run| run.recipe.objective.online().is_some());
    let ranked: (&[Fact], _) = match has_rewards {
        true => (&[Fact::RewardSum, Fact::Sampling], "rewards"),
        false => (&[Fact::Loss], "losses"),
    };
    let cuts_rows = |run: &Run| {
        run.recipe.data.over_length != OverLength::Error || run.recipe.data.packing.splits()
    };
    let matters = |key: &str| match key {
        "max_length" => runs.iter().any(cuts_rows),
        // Its files have a warning of their own.
        "eval_tasks" => false,
        _ if Fact::TaskScores.holds_for(key) => {
            runs.iter().all(|run| run.recipe.evaluation.tasks.is_some())
        }
        _ => true,
    };
    let warning = |(facts, metrics): (&[Fact], &str)| {
        let is_cause = |key: &str| facts.iter().any(|fact| fact.holds_for(key)) && matters(key);
        let causes: Vec<usize> = (0..keys.len()).filter(|at| is_cause(&keys[*at])).collect();
        let values =
            settings.iter().map(|row| Vec::from_iter(causes.iter().map(|at| &row[*at].identity)));
        let sets = name_sets(values.zip(runs))?;
        let names = Vec::from_iter(causes.iter().map(|at| keys[*at].as_str())).join("`, `");
        Some(format!("the values of `{names}` differ ({sets}), so {metrics} are not comparable"))
    };
    [ranked, (&[Fact::TaskScores], "scores of tasks")].into_iter().filter_map(warning).collect()
}

/// Describes the held-out rows of a run, apart from the seed that draws them.
fn held_out(run: &Run) -> Option<String> {
    let (data, inputs) = (&run.recipe.data, &run.job.inputs);
    let sample = (data.held_out_rows_max, &data.stratify_by);
    Some(match &data.held_out {
        HeldOut::None => return None,
        HeldOut::Sets(_) => {
            let split = &run.recipe.keys().eval_dataset_split;
            format!("{:?}", (contents(inputs, SlotKind::HeldOut), split, sample))
        }
        size => {
            format!(
                "{:?}",
                (contents(inputs, SlotKind::Training), &data.split, data.rows_max, size, sample)
            )
        }
    })
}

/// Divides the runs that have a property by its value, and names the sets if there are several.
fn split<'a, T: Ord>(
    runs: impl IntoIterator<Item = &'a Run>,
    property: impl Fn(&Run) -> Option<T>,
) -> Option<String> {
    name_sets(runs.into_iter().filter_map(|run| Some((property(run)?, run))))
}

fn name_sets<'a, T: Ord>(runs: impl Iterator<Item = (T, &'a Run)>) -> Option<String> {
    let mut sets: BTreeMap<T, Vec<JobId>> = BTreeMap::new();
    for (value, run) in runs {
        sets.entry(value).or_default().push(run.job.id);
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
