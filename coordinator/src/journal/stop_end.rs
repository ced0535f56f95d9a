//! Log entry about the end of a stopped job. The state forgets a stop that leaves no result, so only
//! this entry keeps its reason. Stored logs have these texts, so they must not change.

use fleetune_scheduler::state::{Job, StopResult};
use fleetune_shared::Weights;
use fleetune_shared::ending::{Ending, StopCause};

use super::{Journal, LogLine};

/// Start of an entry whose first lines report a failed attempt.
const FAILURE_START: &str = "attempt ";
/// Start of its last line, before the reason.
const SUBJECT: &str = "the job was ";
/// Words after the reason, for a job with weights.
const AFTER_STEP: &str = "after step ";
/// Ends of that line for a job without any.
const WITHOUT_STEP: &str = "without a saved step, and is cancelled";
const WITHOUT_RESULT: &str = "and is cancelled, because an older agent wrote its checkpoint without \
                              a complete result; `fleetune job resume` continues it";

impl Journal {
    /// Returns the cause of the stop that ends or has ended a job. That of a loop without a result
    /// comes from its log.
    pub(crate) fn stop_cause(&self, job: &Job) -> Option<StopCause> {
        if job.spec.kind().is_scripted() && job.ending() == Some(Ending::Cancelled) {
            return self.reports_failed_script(job.id).then_some(StopCause::FailedScript);
        }
        job.stop_cause()
    }

    /// Writes the end of a stopped job into its log.
    pub(crate) fn stop_ends(&self, job: &Job, result: Option<&StopResult>, at_ms: u64) {
        self.log(job.id, &LogLine { attempt: job.attempt, at_ms, text: describe(job, result) });
    }
}

/// Describes the end of a stopped job, with the failure of its last attempt.
fn describe(job: &Job, result: Option<&StopResult>) -> String {
    let reason = job.stop_reason().unwrap_or("stopped");
    let failure = job.failure.as_ref().filter(|failure| failure.kind.is_some());
    let failure =
        failure.map(|it| format!("{FAILURE_START}{} has failed: {}\n", it.attempt, it.message));
    let end = match result {
        Some(StopResult { summary, .. }) if job.spec.kind().makes_rows() => {
            format!("after prompt {}; rows in its result: {}", summary.steps, summary.rows)
        }
        Some(StopResult { weights, artifact, summary, .. }) => format!(
            "{AFTER_STEP}{}; its result is the {weights} weights, of step {}",
            summary.steps, artifact.step
        ),
        None if job.checkpoint.is_some() && job.spec.kind().makes_rows() => {
            "without a row to keep, and is cancelled".into()
        }
        None if job.checkpoint.is_some() && job.checkpoint_weights(Weights::Latest).is_none() => {
            WITHOUT_RESULT.into()
        }
        None => WITHOUT_STEP.into(),
    };
    format!("{}{SUBJECT}{reason} {end}", failure.unwrap_or_default())
}

/// Returns the cause of a stop, if `text` is what [`describe`] writes for a loop.
pub(super) fn stop_cause_in(text: &str) -> Option<StopCause> {
    let line = if text.starts_with(FAILURE_START) { text.rsplit_once('\n')?.1 } else { text };
    let rest = line.strip_prefix(SUBJECT)?;
    let reason = rest.strip_suffix(WITHOUT_STEP).or_else(|| rest.strip_suffix(WITHOUT_RESULT));
    let reason = reason.or_else(|| Some(rest.split_once(AFTER_STEP)?.0))?;
    Some(StopCause::of_reason(reason.strip_suffix(' ')?))
}
