//! Reasons why the values of runs are not comparable.

use fleetune_shared::conditions::Condition;
use fleetune_shared::recipe::keys::{Fact, SlotKind};
use fleetune_shared::recipe::split::split_seed;
use fleetune_shared::recipe::{HeldOut, OverLength, task_metrics};
use serde_json::json;

use super::comparable::{
    TrainingFiles, input_warnings, name_sets, rules_warning, validation_warning,
};
use super::files::contents;
use super::keys::Settings;
use super::report::{Metric, MetricSource};
use super::run::WholeRun;

/// `keys` are those that differ, and `settings` their values in each run.
pub(super) fn warnings(
    runs: &[WholeRun],
    keys: &[String],
    settings: &[Settings],
    ranking: &Metric,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if runs.iter().any(|run| run.recipe.kind().is_scripted()) {
        warnings.push(
            "the script of a loop chooses its rows and its loss, so losses may not be comparable; \
             `fleetune eval JOB --fleet --data FILE` scores jobs on the same rows"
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
    warnings.extend(of_held_out_rows(runs));
    let tasks =
        split(runs, |run| Some(format!("{:?}", run.recipe.keys().task.unwrap_or_default())));
    match tasks {
        Some(sets) => {
            warnings.push(format!(
                "the tasks differ ({sets}), so losses are not comparable; `fleetune eval JOB \
                 --fleet --data FILE` scores jobs on the same rows"
            ));
        }
        None => warnings.extend(of_keys(runs, keys, settings)),
    }
    let inputs = Vec::from_iter(runs.iter().map(|run| (run.job.id, &run.job.inputs[..])));
    warnings.extend(input_warnings(&inputs).into_iter().map(|(_, text)| text));
    warnings.extend(task_metrics().filter_map(|(metric, _)| of_rules(runs, metric)));
    warnings
}

/// Returns a warning if the runs that have a metric of tasks differ in its rules.
fn of_rules(runs: &[WholeRun], metric: &str) -> Option<String> {
    let has_metric =
        |run: &&WholeRun| run.evaluated_steps.iter().any(|it| it.extra.contains_key(metric));
    rules_warning(
        metric,
        runs.iter().filter(has_metric).map(|run| TrainingFiles::of_view(&run.job)),
    )
}

/// Returns a warning for each kind of metric whose meaning differs between runs of one task.
fn of_keys(runs: &[WholeRun], keys: &[String], settings: &[Settings]) -> Vec<String> {
    let has_rewards = runs.iter().any(|run| run.recipe.objective.online().is_some());
    let ranked: (&[Fact], _) = match has_rewards {
        true => (&[Fact::RewardSum, Fact::Sampling], "rewards"),
        false => (&[Fact::Loss], "losses"),
    };
    let cuts_rows = |run: &WholeRun| {
        run.recipe.data.over_length != OverLength::Error || run.recipe.data.packing.splits()
    };
    let matters = |key: &str| match key {
        "max_length" => runs.iter().any(cuts_rows),
        // Its files have a warning of their own.
        "eval_tasks" => false,
        _ => true,
    };
    let warning = |(facts, metrics): (&[Fact], &str)| {
        let is_cause = |key: &str| facts.iter().any(|fact| fact.holds_for(key)) && matters(key);
        let causes: Vec<usize> = (0..keys.len()).filter(|at| is_cause(&keys[*at])).collect();
        let values =
            settings.iter().map(|row| Vec::from_iter(causes.iter().map(|at| &row[*at].identity)));
        let sets = name_sets(values.zip(runs.iter().map(|run| run.job.id)), |_| None)?;
        let names = Vec::from_iter(causes.iter().map(|at| keys[*at].as_str())).join("`, `");
        Some(format!("the values of `{names}` differ ({sets}), so {metrics} are not comparable"))
    };
    let has_tasks = runs.iter().all(|run| run.recipe.evaluation.tasks.is_some());
    let of_tasks = has_tasks.then_some((&[Fact::TaskScores][..], "scores of tasks"));
    [ranked].into_iter().chain(of_tasks).filter_map(warning).collect()
}

/// Returns a warning if runs differ in their held-out rows.
fn of_held_out_rows(runs: &[WholeRun]) -> Option<String> {
    let seed = |run: &WholeRun| match run.recipe.data.held_out {
        HeldOut::Part(_) | HeldOut::Rows(_) => Some(split_seed(&run.recipe)),
        HeldOut::None | HeldOut::Sets(_) => None,
    };
    let rows = |run: &WholeRun| {
        let rough = held_out(run).map(|rows| json!([rows, seed(run)]));
        (run.job.id, Condition { exact: TrainingFiles::of_view(&run.job).validation_rows(), rough })
    };
    let has_own_seed = |run: &WholeRun| run.recipe.keys().split_seed.is_some();
    let warning = validation_warning(runs.iter().map(rows).collect())?;
    if split(runs, held_out).is_some()
        || split(runs, seed).is_none()
        || runs.iter().any(has_own_seed)
    {
        return Some(warning);
    }
    let of_seeds = "the validation rows differ, because `test_split_size` draws its rows by \
        `seed`; the spread over seeds therefore includes the noise of the split; set \
        `split_seed` or `eval_dataset` to score all seeds on the same rows";
    Some(of_seeds.to_owned())
}

/// Describes the held-out rows of a run, apart from the seed that draws them.
fn held_out(run: &WholeRun) -> Option<String> {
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
    runs: impl IntoIterator<Item = &'a WholeRun>,
    property: impl Fn(&WholeRun) -> Option<T>,
) -> Option<String> {
    name_sets(runs.into_iter().filter_map(|run| Some((property(run)?, run.job.id))), |_| None)
}
