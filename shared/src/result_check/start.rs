//! A result beside the start of its run, and beside the other evaluated steps.

use fleetune_analysis::contrast::Contrast;

use super::RunRecords;
use super::causes::{
    SAME_CAUSE, TOO_LARGE, gain, is_clearly_better, is_large_rise, length_key, training_losses,
    why_unlearned,
};
use super::comparison::Untrained;
use super::learned::selecting;
use super::records::RunAnswers;
use crate::recipe::eval_metric_name;

const EVAL_LOSS: &str = "eval_loss";
/// Share by which the validation loss must move for a result to differ from its start.
const CHANGE_MIN: f64 = 0.01;

/// Metric of the first weights and of the result.
struct Change {
    metric: String,
    before: f64,
    after: f64,
}

impl Change {
    fn of(run: RunRecords<'_>, metric: &str) -> Option<Self> {
        let before = *run.steps.first()?.extra.get(&format!("initial_{metric}"))?;
        Some(Self { metric: metric.into(), before, after: *run.result.metrics.get(metric)? })
    }

    fn is_slight(&self) -> bool {
        self.metric == EVAL_LOSS
            && (self.after - self.before).abs() < CHANGE_MIN * self.before.abs()
    }
}

/// Returns the change that shows no gain. The selecting metric decides. If it has not moved, or has fallen within
/// the noise of its rows, the validation loss does, and without a first evaluation the training loss.
fn without_gain(run: RunRecords<'_>, answers: Option<&RunAnswers>) -> Option<Change> {
    let metric = eval_metric_name(&run.recipe.evaluation.best.metric);
    if let Some(change) = Change::of(run, &metric).filter(|_| metric != EVAL_LOSS) {
        let contrast = |it: &RunAnswers| {
            Contrast::named(&it.own.scored, &it.base.scored, &selecting(run.recipe))?.within_noise
        };
        match gain(run.recipe, change.after, change.before) {
            gain if gain > 0.0 => return None,
            gain if gain < 0.0 && answers.and_then(contrast) != Some(true) => return Some(change),
            _ => {}
        }
    }
    if let Some(loss) = Change::of(run, EVAL_LOSS) {
        return (loss.after > loss.before || loss.is_slight()).then_some(loss);
    }
    // The batches differ, so only a large rise counts.
    let (before, after) = training_losses(run)?;
    is_large_rise(before, after).then(|| Change { metric: "loss".into(), before, after })
}

/// Returns a warning if the result is worse than its start, or barely differs from it and `has_better_answers` is
/// false. `is_explained` says whether an earlier warning names the cause.
pub(super) fn no_gain(
    run: RunRecords<'_>,
    answers: Option<&RunAnswers>,
    has_better_answers: bool,
    is_explained: bool,
) -> Option<String> {
    let change = without_gain(run, answers).filter(|it| !(has_better_answers && it.is_slight()))?;
    let cause = if is_explained {
        SAME_CAUSE.into()
    } else if change.is_slight() {
        why_unlearned(run)
    } else if training_losses(run).is_some_and(|(first, last)| last < first / 2.0) {
        format!(
            "the training loss fell, so the model has probably overfitted; lower `{}` or \
             `learning_rate`, or add rows",
            length_key(run.recipe)
        )
    } else {
        TOO_LARGE.into()
    };
    let how = if change.is_slight() { "barely differs from" } else { "is worse than" };
    let (Change { metric, before, after }, start) = (change, Untrained::Start);
    Some(format!(
        "the result {how} {start}: {metric} {after:.4}, and {before:.4} before the first step; {cause}"
    ))
}

pub(super) fn better_step_was_dropped(run: RunRecords<'_>) -> Option<String> {
    let (recipe, metric) = (run.recipe, eval_metric_name(&run.recipe.evaluation.best.metric));
    let kept = *run.result.metrics.get(&metric)?;
    let evaluated = run.steps.iter().filter_map(|it| Some((it.step, *it.extra.get(&metric)?)));
    let (step, best) = evaluated.reduce(|a, b| if gain(recipe, b.1, a.1) > 0.0 { b } else { a })?;
    if !is_clearly_better(recipe, best, kept) {
        return None;
    }
    let remedy = if recipe.evaluation.best.load_at_end {
        "add `@best` to the job's id, as in `7@best`, to use the best weights"
    } else {
        "set `load_best_model_at_end: true` to keep the best step"
    };
    Some(format!(
        "the model was better at step {step} ({metric} {best:.4}) than the result is ({kept:.4}); \
         later steps have probably overfitted, so {remedy}"
    ))
}
