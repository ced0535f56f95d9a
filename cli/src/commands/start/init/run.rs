//! Keys that depend on the GPUs: those of memory, and then those of the schedule.

use fleetune_shared::ModelSpec;

use super::draft::Draft;
use super::fit::{self, Fitted};
use super::rows::Rows;
use super::target::Target;
use super::{online, schedule, score};
use crate::Failure;
use crate::output::{gain_text, sanitize_line};

const IDLE_GPUS: &str = "use_idle_gpus";

/// Fits a draft to its GPUs and gives it a schedule. A step of supervised training gets `rows_per_step` rows.
/// It adds `use_idle_gpus` if that is worthwhile, and if the key's memory neither excludes a GPU nor shortens rows.
pub(super) fn describe(
    draft: &mut Draft,
    model: &ModelSpec,
    target: &Target,
    rows: &Rows,
    rows_per_step: u64,
) -> Result<Fitted, Failure> {
    let fit = |draft: &mut Draft| with_schedule(draft, model, target, rows, rows_per_step);
    let mut with_key = draft.clone();
    let mut fitted = fit(draft)?;
    if fitted.would_gain() && !draft.is_given(&[IDLE_GPUS]) {
        with_key.put(IDLE_GPUS, true, "idle GPUs join; remove it to repeat runs bit for bit");
        let refitted = fit(&mut with_key)?;
        let has_same_rows = with_key.recipe()?.data.max_length == draft.recipe()?.data.max_length;
        if refitted.would_gain() && refitted.gpus >= fitted.gpus && has_same_rows {
            (*draft, fitted) = (with_key, refitted);
        }
    }
    if let Some(gain) = fitted.gain.as_ref().filter(|it| it.asked == Some(true)) {
        fitted.summary += &format!("\n{}.", gain_text("", gain));
        if gain.gpus > 1 {
            fitted.summary += "\nThe bits of the result then depend on the GPUs that take part.";
        }
    }
    if let Some(gain) = fitted.gain.as_ref().filter(|it| it.asked.is_none() && it.needs_share()) {
        fitted.summary += &format!(
            "\nIf the agents had --share, `{IDLE_GPUS}` would make a step about {:.1} times as fast.",
            gain.speedup_if_shared
        );
    }
    Ok(fitted)
}

/// Fits a draft with the keys that it has. If streamed blocks make scored answers too slow, it withdraws the
/// scorers that `init` has proposed, and the summary says so.
fn with_schedule(
    draft: &mut Draft,
    model: &ModelSpec,
    target: &Target,
    rows: &Rows,
    rows_per_step: u64,
) -> Result<Fitted, Failure> {
    let rows_per_step = online::rows_per_step(&draft.written()?, rows_per_step);
    let (mut by_loss, device) = (draft.clone(), target.device());
    let fitted = fit::choose(draft, model, target, rows, rows_per_step)?;
    let factor = fitted.answer_factor;
    let steps = schedule::describe(draft, rows, model, device, factor)?;
    if !rows.validation.has_slow_answers(&draft.recipe()?, device, factor, steps) {
        return Ok(fitted);
    }
    let Some(scorer) = score::withdraw(&mut by_loss) else { return Ok(fitted) };
    *draft = by_loss;
    let fitted = fit::choose(draft, model, target, rows, rows_per_step)?;
    // Sample answers are as slow as scored ones, but only a plan with scorers has their factor.
    schedule::describe(draft, rows, model, device, factor)?;
    let summary = format!(
        "{}\nThe loss chooses the best weights, because streamed blocks make answers slow; `--score \
         {scorer}` scores them anyway, in `init` or `eval`.",
        fitted.summary,
        scorer = sanitize_line(&scorer),
    );
    Ok(Fitted { summary, ..fitted })
}
