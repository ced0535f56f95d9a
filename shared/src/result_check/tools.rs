//! Faults in a result's use of its tools: it never calls one, its calls fail, or it never replies.

use fleetune_analysis::tool_use::ToolUse;

use super::RunRecords;
use super::causes::{LAST_STEPS, SAME_CAUSE, has_high_rate, steps_until_result, why_unlearned};
use crate::recipe::Objective;

/// Returns a warning with its remedy. `is_explained` says whether an earlier warning names the cause.
pub(super) fn warning(run: RunRecords<'_>, is_explained: bool) -> Option<String> {
    let tool_use = of_result(run)?;
    match why_no_calls(run, is_explained).filter(|_| tool_use.makes_no_calls()) {
        Some(cause) => Some(format!("{}; {cause}", ToolUse::NO_CALLS)),
        None => tool_use.warning(token_limit(run)),
    }
}

/// Returns the use of tools in the result's validation. Without one, its last steps stand for it.
fn of_result(run: RunRecords<'_>) -> Option<ToolUse> {
    if let Some(validated) = ToolUse::of_validation(&run.result.metrics) {
        return Some(validated);
    }
    let steps = steps_until_result(run).iter().rev().filter_map(|it| ToolUse::of(&it.extra));
    ToolUse::mean(&Vec::from_iter(steps.take(LAST_STEPS)))
}

/// Returns the cause and the remedy if the result makes no calls; `None` if it needs SFT first.
fn why_no_calls(run: RunRecords<'_>, is_explained: bool) -> Option<String> {
    let mut sampled = steps_until_result(run).iter().filter_map(|it| ToolUse::of(&it.extra));
    if is_explained {
        Some(SAME_CAUSE.into())
    } else if has_high_rate(run) {
        Some(why_unlearned(run))
    } else if matches!(run.recipe.objective, Objective::Sft(_)) {
        Some(format!("the training rows need calls; if they have some, {}", why_unlearned(run)))
    } else if sampled.next().is_some_and(|first| !first.makes_no_calls()) {
        let cause = "it made calls in its first step, so check that they succeed and raise the \
                     reward, or train with `task: sft` on conversations with calls first";
        Some(cause.into())
    } else {
        None
    }
}

/// Names the key that limits the tokens of the checked completions.
fn token_limit(run: RunRecords<'_>) -> &'static str {
    if run.recipe.objective.online().is_some() {
        "`max_completion_length`"
    } else {
        "`eval_max_new_tokens`"
    }
}
