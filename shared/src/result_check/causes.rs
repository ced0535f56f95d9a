//! Likely causes of a bad result, each with its remedy.

use fleetune_spec::recipe::validate::training::default_learning_rate;

use super::RunRecords;
use crate::recipe::{Duration, FinetuningTask, Objective, eval_metric_name};
use crate::{Recipe, StepMetrics};

pub(super) const SAME_CAUSE: &str = "follow the first warning, which probably has the same cause";
pub(super) const TOO_LARGE: &str = "the steps are probably too large, so lower `learning_rate`";
const TOO_SMALL: &str = "if that does not help, the model or the data is too small";
/// Multiple of SFT's default learning rate above which a lower rate is advised.
const HIGH_RATE_FACTOR: f64 = 40.0;
/// Multiple above which a higher rate is never advised, since the usual rise of up to four times would be too high.
const RAISED_RATE_FACTOR: f64 = HIGH_RATE_FACTOR / 4.0;
/// Rise of a step's loss over that of the first step, from which a run has diverged. Noise between batches is
/// far smaller: the perplexity is then 150 times the base's.
const DIVERGED_RISE: f64 = 5.0;
/// Number of steps whose training metrics stand for the end of a run. One step is too noisy.
pub(super) const LAST_STEPS: usize = 10;
/// Training loss below which a model knows its rows: it gives the right token or ranking a probability of 98 %.
const LEARNED_LOSS: f64 = 0.02;
/// A score is clearly worse than another if it differs by this share of it, and by this amount.
const CLEAR_SHARE: f64 = 0.1;
const CLEAR_AMOUNT: f64 = 0.05;

/// Returns by how much `value` is better than `other` in the metric that selects the best model.
pub(super) fn gain(recipe: &Recipe, value: f64, other: f64) -> f64 {
    if recipe.evaluation.best.greater_is_better { value - other } else { other - value }
}

pub(super) fn is_clearly_better(recipe: &Recipe, value: f64, other: f64) -> bool {
    gain(recipe, value, other) > CLEAR_AMOUNT.max(CLEAR_SHARE * value.abs())
}

/// Returns whether a training loss is so far above an earlier one that the noise between batches cannot explain it.
pub(super) fn is_large_rise(before: f64, after: f64) -> bool {
    after > 2.0 * before.abs() + 1.0
}

fn mean_loss(steps: &[StepMetrics]) -> f64 {
    steps.iter().map(|it| it.loss).sum::<f64>() / steps.len() as f64
}

/// Returns the learning rate as a multiple of SFT's default.
fn rate_factor(recipe: &Recipe) -> f64 {
    recipe.schedule.learning_rate / default_learning_rate(FinetuningTask::Sft, &recipe.method)
}

/// Returns the factor by which the objective multiplies the loss of a token, and so the noise between batches.
fn loss_scale(recipe: &Recipe) -> f64 {
    match &recipe.objective {
        Objective::Dpo(dpo) => dpo.rpo_alpha.map_or(1.0, |alpha| alpha.max(1.0)),
        Objective::Cpo(cpo) => cpo.alpha.max(1.0),
        _ => 1.0,
    }
}

/// Returns whether the loss has exploded at some step, or has fallen and then risen again for many steps. The second
/// rise can stay below the first loss, which is high if the base does not know the form of the answers.
fn has_diverged(run: RunRecords<'_>) -> bool {
    let Some((first, _)) = training_losses(run) else { return false };
    let mut lowest = f64::INFINITY;
    run.steps.iter().any(|it| it.loss > first + DIVERGED_RISE * loss_scale(run.recipe))
        || run.steps.windows(LAST_STEPS).map(mean_loss).any(|mean| {
            lowest = lowest.min(mean);
            is_large_rise(lowest, mean)
        })
}

/// Returns whether the learning rate is so high that a model collapses, which can still lower its loss, or
/// whether the loss has diverged.
pub(super) fn has_high_rate(run: RunRecords<'_>) -> bool {
    has_diverged(run) || rate_factor(run.recipe) > HIGH_RATE_FACTOR
}

/// Returns the cause and the remedy if training has gone too far: by large steps, or by too many.
fn why_overdone(run: RunRecords<'_>) -> Option<String> {
    let metric = eval_metric_name(&run.recipe.evaluation.best.metric);
    let last = run.steps.iter().rev().find_map(|it| it.extra.get(&metric));
    let kept_and_last = run.result.metrics.get(&metric).zip(last);
    if has_high_rate(run) {
        Some(TOO_LARGE.into())
    } else if kept_and_last.is_some_and(|(kept, last)| is_clearly_better(run.recipe, *kept, *last))
    {
        let step = run.result.step;
        Some(format!("the model overfitted after step {step}, so it probably needs more rows"))
    } else {
        None
    }
}

fn learned_too_little(recipe: &Recipe) -> String {
    let rate = if rate_factor(recipe) > RAISED_RATE_FACTOR { "" } else { "`learning_rate` or " };
    format!("the model has probably learned too little, so raise {rate}`{}`", length_key(recipe))
}

/// Returns the likely reason why a result has not learned its rows, with the remedy.
pub(super) fn why_unlearned(run: RunRecords<'_>) -> String {
    why_overdone(run).unwrap_or_else(|| {
        let advice = learned_too_little(run.recipe);
        if rate_factor(run.recipe) > RAISED_RATE_FACTOR {
            format!("{advice}; {TOO_SMALL}")
        } else {
            advice
        }
    })
}

/// Returns the likely reason why a result writes faulty answers although its loss teaches writing. With pairs, a higher
/// rate or more steps also push the rejected answers further down, and with them the end of any answer.
pub(super) fn why_unwritten(run: RunRecords<'_>) -> String {
    let key = match &run.recipe.objective {
        // No weight makes up for a rate at which SFT itself would learn too little.
        _ if rate_factor(run.recipe) < 1.0 => return why_unlearned(run),
        Objective::Dpo(dpo) if dpo.rpo_alpha.is_some_and(|alpha| alpha > 0.0) => "rpo_alpha",
        Objective::Cpo(_) => "cpo_alpha",
        _ => return why_unlearned(run),
    };
    why_overdone(run).unwrap_or_else(|| {
        format!(
            "the model has probably learned too little from the chosen answers, so raise `{key}`, \
             the weight of their loss; {TOO_SMALL}"
        )
    })
}

/// Returns the likely reason why a result does not beat a baseline. No key may help there, which it says.
/// A classifier that `finds_one_class` has learned the form of its answers, so its steps are large enough.
pub(super) fn why_no_better(run: RunRecords<'_>, finds_one_class: bool) -> String {
    let last = run.steps.last_chunk::<LAST_STEPS>().filter(|_| training_losses(run).is_some());
    if last.is_some_and(|steps| (0.0..LEARNED_LOSS).contains(&mean_loss(steps))) {
        return "the model has learned its training rows but not others, so the data is too small, or \
                the answers do not follow from the prompts"
            .into();
    }
    let cause = match why_overdone(run) {
        Some(cause) => cause,
        None if finds_one_class => format!(
            "the model finds only one class, so raise `{}`, or add rows of the other classes",
            length_key(run.recipe)
        ),
        None => learned_too_little(run.recipe),
    };
    format!("{cause}; {TOO_SMALL}, or the answers of the rows are wrong")
}

pub(super) fn steps_until_result(run: RunRecords<'_>) -> &[StepMetrics] {
    &run.steps[..run.steps.partition_point(|it| it.step <= run.result.step)]
}

/// Returns the loss of the first step and the lowest of the result's last ones, if a loss tells the quality.
pub(super) fn training_losses(run: RunRecords<'_>) -> Option<(f64, f64)> {
    if run.recipe.objective.online().is_some() || run.recipe.kind().is_scripted() {
        return None;
    }
    // The base has computed the first step.
    let (first, later) = steps_until_result(run).split_first().filter(|(it, _)| it.step == 1)?;
    Some((first.loss, later.iter().rev().take(LAST_STEPS).map(|it| it.loss).reduce(f64::min)?))
}

/// Returns the key that sets the length of a run.
pub(super) fn length_key(recipe: &Recipe) -> &'static str {
    match recipe.duration {
        Duration::Steps(_) => "max_steps",
        Duration::Epochs(_) => "num_train_epochs",
    }
}
