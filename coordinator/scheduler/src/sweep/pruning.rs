//! The rungs at which the validation loss prunes trials, because their scores have no signal yet.
//!
//! A score on completions often falls before it rises: a model first loses the answers of its base,
//! and then learns new ones. At an early rung, such a score prefers the trials that learned least.

use fleetune_shared::StageWork;
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::recipe::{
    FinetuningTask, RecipeError, RecipeKeys, SweepGoal, SweepStrategy, is_task_metric,
};

use super::search::Search;
use super::stopped::results_for_pruning;
use crate::state::{Command, Sweep};

/// Difference up to which two sums of scores are equal.
const ROUNDING: f64 = 1e-9;

/// Writes the default of `sweep_prune_by_loss` into the sweeps that a command submits. A stored sweep
/// without the key prunes by its metric alone.
pub fn set_default(command: &mut Command) {
    match command {
        Command::StartSweep { spec, .. } => set_default_of(&mut spec.recipe),
        Command::StartPipeline { spec, .. } => {
            for stage in &mut spec.stages {
                if let StageWork::Sweep { spec } = &mut stage.work {
                    set_default_of(&mut spec.recipe);
                }
            }
        }
        _ => {}
    }
}

fn set_default_of(file: &mut RecipeKeys) {
    // The loss of a preference method can fall while its completions get worse.
    if file.sweep_prune_by_loss.is_none()
        && file.task.unwrap_or_default() == FinetuningTask::Sft
        && Search::of_keys(file).is_ok_and(|search| obstacle(file, &search).is_none())
    {
        file.sweep_prune_by_loss = Some(true);
    }
}

/// Refuses `sweep_prune_by_loss: true` in a sweep whose trials the loss cannot prune.
pub(super) fn check_pruning(file: &RecipeKeys, search: &Search) -> Result<(), RecipeError> {
    match obstacle(file, search) {
        Some(clause) if search.prunes_by_loss => Err(RecipeError::Value {
            key: "sweep_prune_by_loss".into(),
            found: "true".into(),
            expected: format!("it to be left out {clause}"),
        }),
        _ => Ok(()),
    }
}

/// Returns why the loss cannot stand in for the metric, as a clause that follows "it to be left out".
fn obstacle(file: &RecipeKeys, search: &Search) -> Option<String> {
    let metric = &search.metric;
    let is_score = is_task_metric(metric) || file.scorer_metrics().contains(metric);
    if !matches!(search.strategy, SweepStrategy::Asha | SweepStrategy::Hyperband) {
        Some("unless `sweep.strategy` is asha or hyperband".into())
    } else if file.has_rewards() {
        Some("in a task with `rewards`, whose loss says nothing about quality".into())
    } else if !is_score || metric == "eval_tasks_loss" {
        Some(format!("where trials are ranked by `{metric}`, which is no score on answers"))
    } else {
        let key = Key::with(Fact::Loss).map(Key::name).find(|key| file.varies(key))?;
        Some(format!("where the swept `{key}` changes what `eval_loss` measures"))
    }
}

/// Result of a trial that has not diverged.
#[derive(Clone, Copy)]
struct Reading {
    score: f64,
    loss: f64,
}

/// Returns the rungs at which the loss orders the trials. The last one always goes by the score.
///
/// Each rung is judged alone: a score that tells good trials from poor ones may still be noise among
/// the good ones.
pub(super) fn rungs_by_loss(sweep: &Sweep, search: &Search) -> Vec<u32> {
    if !search.prunes_by_loss {
        return Vec::new();
    }
    let lacks_signal = |rung: &u32| {
        readings(sweep, *rung)
            .is_some_and(|mut it| it.len() > 1 && !has_signal(&mut it, search.goal))
    };
    (0..search.rungs.len() as u32 - 1).filter(lacks_signal).collect()
}

/// Returns the results at a rung, or `None` if one has no loss.
fn readings(sweep: &Sweep, rung: u32) -> Option<Vec<Reading>> {
    let results = sweep.trials.iter().flat_map(results_for_pruning);
    results
        .filter(|it| it.rung == rung && it.value.is_some())
        .map(|it| Some(Reading { score: it.value?, loss: it.eval_loss? }))
        .collect()
}

/// Returns whether the half of the trials with the lower loss has the better mean score.
fn has_signal(readings: &mut [Reading], goal: SweepGoal) -> bool {
    readings.sort_by(|a, b| a.loss.total_cmp(&b.loss));
    let pairs = readings.iter().zip(readings.iter().rev()).take(readings.len() / 2);
    let lead: f64 = pairs.map(|(low, high)| low.score - high.score).sum();
    match goal {
        SweepGoal::Maximize => lead > ROUNDING,
        SweepGoal::Minimize => lead < -ROUNDING,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_have_a_signal_once_they_improve_with_the_loss() {
        // The scores at the losses 4, 1, 3 and 2, and the signal if they are maximized or minimized.
        for (scores, expected) in [
            (&[0.1, 0.4, 0.2, 0.6][..], [true, false]),
            (&[0.6, 0.2, 0.6, 0.7][..], [false, true]),
            (&[0.3, 0.3, 0.3, 0.3][..], [false, false]),
            (&[0.0, 0.0, 0.9][..], [false, false]),
            (&[0.3, 0.1, 0.0, 0.2][..], [false, false]),
            (&[0.5][..], [false, false]),
        ] {
            let pairs = scores.iter().zip([4.0, 1.0, 3.0, 2.0]);
            let mut found = Vec::from_iter(pairs.map(|(&score, loss)| Reading { score, loss }));
            let goals = [SweepGoal::Maximize, SweepGoal::Minimize];
            assert_eq!(goals.map(|goal| has_signal(&mut found, goal)), expected, "{scores:?}");
        }
    }
}
