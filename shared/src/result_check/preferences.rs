//! Whether a result of preference training ranks answers better than chance.

use serde::Deserialize;

use super::RunRecords;
use super::causes::steps_until_result;
use super::comparison::{Baseline, Comparison, Untrained};
use super::evidence::{Finding, Tally};
use crate::StepMetrics;
use crate::recipe::{HeldOut, Objective, eval_metric_name};

const RIGHT_PAIRS: &str = "share of rightly ranked pairs";
/// Fewest steps whose metrics are judged. The first ones only show the base.
const STEPS_MIN: usize = 20;
/// Fewest held-out rows whose margin is judged.
const MARGIN_ROWS_MIN: u64 = 10;

pub(super) fn against_chance(run: RunRecords<'_>) -> Option<Comparison> {
    match run.recipe.objective {
        Objective::Dpo(_) | Objective::Orpo { .. } | Objective::Cpo(_) => {
            by_accuracy(run, "rewards/accuracies")
        }
        Objective::Reward(_) => by_accuracy(run, "accuracy"),
        Objective::Kto(_) => by_margin(run, "rewards/margins"),
        Objective::Sft(_) | Objective::Online(_) => None,
    }
}

/// Judges the validation pairs, and where they leave doubt, the pairs of the later steps too. In the first epoch,
/// a step ranks pairs that the model has never seen.
fn by_accuracy(run: RunRecords<'_>, metric: &str) -> Option<Comparison> {
    let compare = |tally: Tally| {
        let chance = Baseline::exact(Untrained::Chance, 0.5);
        (tally.rows > 0.0).then(|| Comparison::of(RIGHT_PAIRS, tally, chance))
    };
    let validation = of_validation(run, metric).unwrap_or_default();
    if validation.rows > 0.0 && validation_rows(run).is_none() {
        return by_mean(RIGHT_PAIRS, validation, 0.5);
    }
    let steps = later_steps(run);
    let with_steps = || compare(validation + of_steps(run, steps, metric));
    match compare(validation) {
        Some(sure) if sure.finding != Finding::Doubt => Some(sure),
        _ if steps.iter().all(|it| it.epoch <= 1.0) => with_steps(),
        doubt => Comparison::or_if_bad(doubt, with_steps),
    }
}

/// KTO has no pairs, so the sign of its margin tells.
fn by_margin(run: RunRecords<'_>, metric: &str) -> Option<Comparison> {
    let has_enough = validation_rows(run).is_none_or(|rows| rows >= MARGIN_ROWS_MIN);
    let validation = of_validation(run, metric).filter(|_| has_enough);
    by_mean(metric, validation.unwrap_or_else(|| of_steps(run, later_steps(run), metric)), 0.0)
}

/// Compares without regard to noise.
fn by_mean(score: &str, tally: Tally, chance: f64) -> Option<Comparison> {
    let finding = if tally.mean() > chance { Finding::Good } else { Finding::Bad };
    let baseline = Baseline::exact(Untrained::Chance, chance);
    (tally.rows > 0.0).then(|| Comparison::found(finding, score, tally, baseline))
}

/// Returns `None` if the recipe does not state their number, and the run no longer has its record of them.
fn validation_rows(run: RunRecords<'_>) -> Option<u64> {
    #[derive(Deserialize)]
    struct Record {
        rows: u64,
    }
    match (serde_json::from_slice(run.validation_rows), &run.recipe.data.held_out) {
        (Ok(Record { rows }), _) | (Err(_), &HeldOut::Rows(rows)) => Some(rows),
        (Err(_), _) => None,
    }
}

fn of_validation(run: RunRecords<'_>, metric: &str) -> Option<Tally> {
    let mean = *run.result.metrics.get(&eval_metric_name(metric))?;
    Some(Tally::with_mean(mean, validation_rows(run).unwrap_or(1) as f64))
}

/// Returns the second half of the steps up to that of the result, but at most an epoch, so that no pair counts twice.
fn later_steps(run: RunRecords<'_>) -> &[StepMetrics] {
    let steps = steps_until_result(run);
    let Some(last) = steps.last().filter(|_| steps.len() >= STEPS_MIN) else { return &[] };
    &steps[steps.partition_point(|it| it.epoch <= last.epoch - 1.0).max(steps.len() / 2)..]
}

fn of_steps(run: RunRecords<'_>, steps: &[StepMetrics], metric: &str) -> Tally {
    let rows = (run.recipe.batching.micro_batch * run.recipe.batching.accumulation) as f64;
    let values = steps.iter().filter_map(|it| it.extra.get(metric));
    values.fold(Tally::default(), |sum, mean| sum + Tally::with_mean(*mean, rows))
}
