//! Messages about jobs that were stopped or cancelled.

use fleetune_shared::Weights;
use fleetune_shared::ending::Ending;
use fleetune_shared::view::{JobPhase, JobView};

use super::{generates_in_parts, quantity, sanitize_line};

/// Describes the weights that a cancelled training keeps; `None` for any other job, and for one that
/// has no weights because it never started.
pub(crate) fn describe_cancelled(job: &JobView) -> Option<String> {
    let id = job.id;
    match &job.checkpoint {
        _ if job.phase != JobPhase::Cancelled || !job.kind().trains() => None,
        Some(checkpoint) if !job.kind().resumes() => Some(format!(
            "job {id} keeps its checkpoint of step {}, for `fleetune adapters pull {id} --out DIR`",
            checkpoint.step
        )),
        Some(checkpoint) => Some(format!(
            "job {id} keeps its checkpoint of step {}, for `fleetune job resume {id}` and \
             `fleetune adapters pull {id} --out DIR`",
            checkpoint.step
        )),
        None => {
            job.started_ms.map(|_| format!("job {id} has no checkpoint, so it keeps no weights"))
        }
    }
}

/// Returns whether the job has run and has a checkpoint after a step, from which a result can be made.
pub(crate) fn has_saved_step(job: &JobView) -> bool {
    job.started_ms.is_some() && job.checkpoint_step.is_some_and(|step| step > 0)
}

/// Returns why a job was stopped, unless its user wanted that.
pub(super) fn shortfall(ending: Option<Ending>) -> Option<&'static str> {
    let Ending::Stopped(cause) = ending? else { return None };
    cause.shortfall()
}

/// Returns the reason of a job's stop, with the weights that it keeps; `None` without a stop.
pub(super) fn stop_fact(job: &JobView) -> Option<String> {
    let Some(stop) = &job.stop else { return shortfall(job.ending()).map(Into::into) };
    let weights = stop.weights;
    let kept = match &job.artifact {
        _ if job.kind().makes_rows() => String::new(),
        Some(result) => format!("; kept the {weights} weights, of step {}", result.step),
        None if job.phase.is_final() => String::new(),
        None => format!("; keeps the {weights} weights"),
    };
    Some(sanitize_line(&stop.reason) + &kept)
}

/// Describes what has become of a job that was asked to stop and keep `asked`.
pub(crate) fn describe_stopped(job: &JobView, asked: Option<Weights>) -> String {
    let id = job.id;
    let has_saved = has_saved_step(job) || (job.checkpoint.is_some() && generates_in_parts(job));
    match (job.phase, &job.stop, job.summary.as_ref().zip(job.artifact.as_ref())) {
        (JobPhase::Succeeded, Some(_), Some((summary, _))) if job.kind().makes_rows() => format!(
            "job {id} has stopped after {}; its result has {}",
            quantity(summary.steps, "prompt"),
            quantity(summary.rows, "row")
        ),
        (JobPhase::Succeeded, Some(stop), Some((summary, result))) => {
            let instead = asked.filter(|asked| *asked != stop.weights);
            let instead =
                instead.map(|asked| format!(", not the {asked} ones")).unwrap_or_default();
            format!(
                "job {id} has stopped after step {}; its result is the {} weights, of step {}{instead}",
                summary.steps, stop.weights, result.step
            )
        }
        (JobPhase::Succeeded, None, _) => format!("job {id} has already run to its end"),
        (JobPhase::Cancelled, ..) if !has_saved => {
            format!("job {id} has no saved step, so it is cancelled and has no result")
        }
        (phase, ..) if phase.is_final() => {
            let resume = format!("; `fleetune job resume {id}` continues from its checkpoint");
            let resume =
                if job.checkpoint.is_some() && job.kind().resumes() { &resume } else { "" };
            format!("job {id} has ended ({}){resume}", phase.as_str())
        }
        _ => {
            let kept = if job.kind().makes_rows() { "rows" } else { "weights" };
            format!("job {id} saves its {kept} and stops; `fleetune job wait {id}` waits for that")
        }
    }
}
