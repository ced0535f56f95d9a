//! Results of stopped jobs. Their totals are in stored files, which the state cannot read.

use std::sync::Arc;

use fleetune_scheduler::state::{Command, Job, StopResult};
use fleetune_shared::Recipe;
use fleetune_shared::{Artifact, TrainSummary, Weights};

use super::job_files::{log, read_json};
use super::workers;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::stored::CheckpointState;

/// Returns the commands that end the stopped jobs without an attempt, and writes each end into the
/// job's log. Blocks on the disk.
pub(super) fn ends(coordinator: &Arc<Coordinator>, now_ms: u64) -> Vec<Command> {
    let end = |job: &Job| {
        // The next round tries again.
        let postpone = |error: &Error| tracing::warn!(job = %job.id, %error, "no result yet");
        let result = result(coordinator, job, now_ms).inspect_err(postpone).ok()?;
        coordinator.journal.note_later_parts(job, now_ms);
        coordinator.journal.stop_ends(job, result.as_ref(), now_ms);
        Some(Command::EndStop { job: job.id, result: result.map(Box::new), now_ms })
    };
    coordinator.state(|state| state.awaiting_stop_result().filter_map(end).collect())
}

/// Returns the result of a stopped job; `None` if it has no weights to keep.
fn result(
    coordinator: &Arc<Coordinator>,
    job: &Job,
    now_ms: u64,
) -> Result<Option<StopResult>, Error> {
    let (Some((_, kept)), Some(latest)) =
        (job.weights_to_keep(), job.checkpoint_weights(Weights::Latest))
    else {
        return Ok(None);
    };
    if job.spec.common().recipe().is_some_and(Recipe::generates_in_parts) {
        let totals = workers::totals(coordinator, job, now_ms)?.summary;
        return Ok(job.stop_result(totals.clone(), &totals));
    }
    if let Err(error) = add_unreported_step(coordinator, job, latest.step) {
        if error.is_retryable() {
            return Err(error);
        }
        log(coordinator, job, format!("the metrics lack step {}: {error}", latest.step), now_ms);
    }
    let summary = |weights: &Artifact| match stored_summary(coordinator, job, weights) {
        // A damaged report does not cost the weights.
        Err(error) if !error.is_retryable() => {
            log(coordinator, job, format!("the totals of the job are incomplete: {error}"), now_ms);
            let steps = coordinator.journal.steps(job.id);
            Ok(CheckpointState::default().summary(job, weights.step, &steps))
        }
        summary => summary,
    };
    let totals = summary(&latest)?;
    let kept = if kept == latest { totals.clone() } else { summary(&kept)? };
    Ok(job.stop_result(totals, &kept))
}

/// Returns the totals of a job at the step of some weights of its checkpoint.
fn stored_summary(
    coordinator: &Arc<Coordinator>,
    job: &Job,
    weights: &Artifact,
) -> Result<TrainSummary, Error> {
    if let Some(report) = weights.report() {
        return read_json(coordinator, report);
    }
    let state = checkpoint_state(coordinator, job)?;
    Ok(state.summary(job, weights.step, &coordinator.journal.steps(job.id)))
}

/// Adds the `last` step of a training to its metrics, if the stop came during that step's evaluation.
fn add_unreported_step(coordinator: &Arc<Coordinator>, job: &Job, last: u64) -> Result<(), Error> {
    let reported = coordinator.journal.latest(job.id).map_or(0, |it| it.step);
    if reported + 1 == last
        && job.spec.kind().trains()
        && let Some(metrics) = checkpoint_state(coordinator, job)?.unevaluated
    {
        coordinator.journal.metrics(job.id, &metrics);
    }
    Ok(())
}

fn checkpoint_state(coordinator: &Arc<Coordinator>, job: &Job) -> Result<CheckpointState, Error> {
    let mut files = job.checkpoint.iter().flat_map(|checkpoint| &checkpoint.files);
    let name = CheckpointState::FILE;
    let file = files.find(|file| file.name.as_str() == name);
    let file = file.ok_or_else(|| Error::Invalid(format!("the checkpoint lacks `{name}`")))?;
    read_json(coordinator, file)
}
