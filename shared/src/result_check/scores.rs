//! Faults that the metrics of a run show.

use fleetune_spec::internal::{HasKind, default_learning_rate};

use super::RunRecords;
use crate::recipe::{Duration, FinetuningTask, HeldOut, Objective, eval_metric_name};
use crate::{Recipe, StepMetrics};

const EVAL_LOSS: &str = "eval_loss";
pub(super) const SAME_CAUSE: &str = "that probably has the same cause";
const TOO_LARGE: &str = "its steps are probably too large, so lower `learning_rate`";
/// Multiple of SFT's default learning rate above which a higher one is never advised.
const HIGH_RATE_FACTOR: f64 = 40.0;
/// Rise of a step's loss over that of the first step, from which a run has diverged. Noise between batches is
/// far smaller: the perplexity is then 150 times the base's.
const DIVERGED_RISE: f64 = 5.0;
/// Number of steps whose training metrics stand for the end of a run. One step is too noisy.
const LAST_STEPS: usize = 10;
/// Fewest steps from which the training accuracy of preferences is judged.
const ACCURACY_STEPS_MIN: usize = 2 * LAST_STEPS;
/// Fewest held-out rows whose accuracy is judged. Of two pairs, a good model often gets one wrong.
const ACCURACY_ROWS_MIN: u64 = 10;
/// A score is clearly worse than another if it differs by this share of it, and by this amount.
const CLEAR_SHARE: f64 = 0.1;
const CLEAR_AMOUNT: f64 = 0.05;

/// Returns by how much `value` is better than `other` in the metric that selects the best model.
fn gain(run: RunRecords<'_>, value: f64, other: f64) -> f64 {
    if run.recipe.evaluation.best.greater_is_better { value - other } else { other - value }
}

fn is_clearly_better(run: RunRecords<'_>, value: f64, other: f64) -> bool {
    gain(run, value, other) > CLEAR_AMOUNT.max(CLEAR_SHARE * value.abs())
}

/// Returns whether the learning rate is so high that a model collapses, which can still lower its loss, or
/// whether the loss has diverged at some step.
pub(super) fn has_high_rate(run: RunRecords<'_>) -> bool {
    let usual = default_learning_rate(FinetuningTask::Sft, &run.recipe.method);
    let has_diverged = training_losses(run)
        .is_some_and(|(first, _)| run.steps.iter().any(|it| it.loss > first + DIVERGED_RISE));
    has_diverged || run.recipe.schedule.learning_rate > HIGH_RATE_FACTOR * usual
}

/// Returns the likely reason why a result has not learned its rows, with the remedy.
pub(super) fn why_unlearned(run: RunRecords<'_>) -> String {
    let metric = eval_metric_name(&run.recipe.evaluation.best.metric);
    let last = run.steps.iter().rev().find_map(|it| it.extra.get(&metric));
    let kept_and_last = run.result.metrics.get(&metric).zip(last);
    if has_high_rate(run) {
        TOO_LARGE.into()
    } else if kept_and_last.is_some_and(|(kept, last)| is_clearly_better(run, *kept, *last)) {
        format!(
            "the model overfitted after step {}, so it probably needs more rows",
            run.result.step
        )
    } else {
        let length = length_key(run.recipe);
        format!("the model has probably learned too little, so raise `learning_rate` or `{length}`")
    }
}

/// Returns the steps up to that of the result, without the first, which the base has computed.
fn last_steps(run: RunRecords<'_>) -> &[StepMetrics] {
    let end = run.steps.partition_point(|it| it.step <= run.result.step);
    &run.steps[end.saturating_sub(LAST_STEPS).max(1).min(end)..end]
}

/// Returns the loss of the first step and the lowest of the last ones, if a loss tells the quality.
fn training_losses(run: RunRecords<'_>) -> Option<(f64, f64)> {
    if run.recipe.objective.online().is_some() || run.recipe.kind().is_scripted() {
        return None;
    }
    let first = run.steps.first().filter(|it| it.step == 1)?.loss;
    Some((first, last_steps(run).iter().map(|it| it.loss).reduce(f64::min)?))
}

/// Returns a metric of the base and of the result.
fn before_and_after(run: RunRecords<'_>, metric: &str) -> Option<(f64, f64)> {
    let before = run.steps.first()?.extra.get(&format!("initial_{metric}"))?;
    Some((*before, *run.result.metrics.get(metric)?))
}

/// Compares by the selecting metric. If that has not moved, as an accuracy of 0, the validation loss
/// decides, and without a first evaluation the training loss. `is_explained` says whether an earlier
/// warning names the cause.
pub(super) fn worse_than_start(run: RunRecords<'_>, is_explained: bool) -> Option<String> {
    let selecting = eval_metric_name(&run.recipe.evaluation.best.metric);
    let losses = training_losses(run);
    let (metric, before, after) =
        match (before_and_after(run, &selecting), before_and_after(run, EVAL_LOSS)) {
            (Some((before, after)), _) if gain(run, after, before) > 0.0 => return None,
            (Some((before, after)), _) if gain(run, after, before) < 0.0 => {
                (selecting.as_str(), before, after)
            }
            (_, Some((before, after))) => (after > before).then_some((EVAL_LOSS, before, after))?,
            // The batches differ, so only a large rise counts.
            (_, None) => {
                let (first, last) =
                    losses.filter(|(first, last)| *last > 2.0 * first.abs() + 1.0)?;
                ("loss", first, last)
            }
        };
    let cause = if is_explained {
        SAME_CAUSE.into()
    } else if losses.is_some_and(|(first, last)| last < first / 2.0) {
        format!(
            "its training loss fell, so it has probably overfitted; lower `{}` or `learning_rate`, \
             or add rows",
            length_key(run.recipe)
        )
    } else {
        TOO_LARGE.into()
    };
    Some(format!(
        "the result is worse than the weights that it began with: {metric} {after:.4}, and \
         {before:.4} before the first step; {cause}"
    ))
}

pub(super) fn better_step_was_dropped(run: RunRecords<'_>) -> Option<String> {
    let metric = eval_metric_name(&run.recipe.evaluation.best.metric);
    let kept = *run.result.metrics.get(&metric)?;
    let evaluated = run.steps.iter().filter_map(|it| Some((it.step, *it.extra.get(&metric)?)));
    let (step, best) = evaluated.reduce(|a, b| if gain(run, b.1, a.1) > 0.0 { b } else { a })?;
    if !is_clearly_better(run, best, kept) {
        return None;
    }
    let remedy = if run.recipe.evaluation.best.load_at_end {
        "use the weights that `@best` names after its id"
    } else {
        "set `load_best_model_at_end: true`"
    };
    Some(format!(
        "the result is clearly worse than step {step}, which was not kept: {metric} {kept:.4}, and \
         {best:.4} then; later steps have probably overfitted, so {remedy}"
    ))
}

pub(super) fn no_better_than_chance(run: RunRecords<'_>) -> Option<String> {
    // KTO has no pairs, so the sign of its margin tells.
    let (name, chance) = match run.recipe.objective {
        Objective::Dpo(_) | Objective::Orpo { .. } | Objective::Cpo(_) => {
            ("rewards/accuracies", 0.5)
        }
        Objective::Reward(_) => ("accuracy", 0.5),
        Objective::Kto(_) => ("rewards/margins", 0.0),
        Objective::Sft(_) | Objective::Online(_) => return None,
    };
    let held_out = eval_metric_name(name);
    let are_few =
        matches!(run.recipe.data.held_out, HeldOut::Rows(rows) if rows < ACCURACY_ROWS_MIN);
    let (metric, value) =
        if let Some(value) = run.result.metrics.get(&held_out).filter(|_| !are_few) {
            (held_out.as_str(), *value)
        } else {
            let last = Vec::from_iter(last_steps(run).iter().filter_map(|it| it.extra.get(name)));
            if run.steps.len() < ACCURACY_STEPS_MIN || last.is_empty() {
                return None;
            }
            (name, last.iter().copied().sum::<f64>() / last.len() as f64)
        };
    (value <= chance).then(|| {
        format!(
            "the result ranks answers no better than chance: {metric} {value:.4}; {}, and check that \
             the preferred answers are the better ones",
            why_unlearned(run)
        )
    })
}

/// Returns the key that sets the length of a run.
fn length_key(recipe: &Recipe) -> &'static str {
    match recipe.duration {
        Duration::Steps(_) => "max_steps",
        Duration::Epochs(_) => "num_train_epochs",
    }
}
