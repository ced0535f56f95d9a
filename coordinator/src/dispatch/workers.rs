//! Decisions of the leader about jobs on several GPUs.

use std::sync::Arc;

use fleetune_scheduler::placement::idle_gpus::{Observations, next_change};
use fleetune_scheduler::state::workers::WorkerChange;
use fleetune_scheduler::state::{Command, Job, State};
use fleetune_shared::generation::{FinishedParts, PartTotals, Tally};
use fleetune_shared::{JobId, TrainSummary};

use super::job_files::{log, read_json};
use super::moves;
use super::planned::{self, Proposed};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::journal::LogLine;
use crate::tasks::spawn_blocking;

/// Proposes the next change of workers, if one is due. Its effects cause another round.
pub(super) async fn advance(coordinator: &Coordinator, seen: &mut Observations, now_ms: u64) {
    let step_of = |id: JobId| coordinator.journal.latest(id).map(|it| it.step);
    let moves_jobs = moves::are_on(coordinator);
    let next = coordinator.state(|state| {
        let liveness = coordinator.sessions.liveness();
        let (command, change) = next_change(state, &liveness, seen, &step_of, moves_jobs, now_ms)?;
        // A worker may end with the change, so its line is made before.
        Some((command, line_about(state, seen, &change, now_ms), change))
    });
    let Some((command, line, change)) = next else { return };
    if propose(coordinator, command, change).await == Proposed::Applied
        && let Some((job, line)) = line
    {
        coordinator.journal.log(job, &line);
    }
}

/// Returns the job that a change takes a GPU from, with a line for its log.
fn line_about(
    state: &State,
    seen: &Observations,
    change: &WorkerChange,
    at_ms: u64,
) -> Option<(JobId, LogLine)> {
    let (WorkerChange::Shorten { worker, .. } | WorkerChange::Leave { worker }) = change else {
        return None;
    };
    let worker = state.job(*worker)?;
    let (attempt, agent) = (worker.attempt, worker.agent()?);
    let job = state.job(state.whole_job(worker.id))?;
    let text = match change {
        WorkerChange::Leave { .. } if seen.lacks_hours(job) => {
            format!("the job gives `{agent}` back, to be sure to end within its limit of hours")
        }
        WorkerChange::Leave { .. } => format!("the job leaves `{agent}` to other work"),
        _ => format!("attempt {attempt} on `{agent}` ends early, to leave the GPU to other work"),
    };
    Some((job.id, LogLine { attempt, at_ms, text }))
}

/// Gives results to the jobs that have all their parts.
pub(super) async fn join(coordinator: &Arc<Coordinator>, now_ms: u64) {
    for job in coordinator.state(|state| Vec::from_iter(state.awaiting_join().cloned())) {
        let (reader, own) = (Arc::clone(coordinator), job.clone());
        let read = spawn_blocking(move || totals(&reader, &own, now_ms)).await;
        match read.map_err(Error::from).flatten() {
            Ok(totals) => end(coordinator, &job, totals, now_ms).await,
            // The next round tries again.
            Err(error) => tracing::warn!(job = %job.id, %error, "no result yet"),
        }
    }
}

async fn propose(coordinator: &Coordinator, command: Command, change: WorkerChange) -> Proposed {
    let entry = coordinator.entry([command, Command::Workers(change)]);
    planned::propose(coordinator, "a change of workers", &entry).await
}

/// Ends a job that has all its parts. Its remarks are logged first, for those who follow it to its end.
async fn end(coordinator: &Coordinator, job: &Job, totals: PartTotals, now_ms: u64) {
    let PartTotals { tally, summary } = totals;
    let generation =
        job.spec.common().recipe().and_then(|it| it.objective.online()).map(|it| &it.generation);
    for remark in tally.remarks(generation.map_or(0, |it| it.max_completion_length)) {
        log(coordinator, job, remark, now_ms);
    }
    let change = WorkerChange::end(job, summary, || tally.why_none_is_kept());
    propose(coordinator, Command::Clock { now_ms }, change).await;
}

/// Returns the totals of a job's parts before the first gap. Blocks on the disk.
pub(super) fn totals(
    coordinator: &Arc<Coordinator>,
    job: &Job,
    now_ms: u64,
) -> Result<PartTotals, Error> {
    let (mut tally, mut last) = (Tally::default(), TrainSummary::default());
    // The parts that a resumed job has taken over do not count for its speed.
    let earlier = coordinator.state(|state| state.job(job.resumed_from?)?.checkpoint.clone());
    let mut own_tokens = 0;
    for file in FinishedParts::of(job.checkpoint.as_ref()).leading_totals() {
        match read_json::<PartTotals>(coordinator, file) {
            Ok(part) => {
                tally.add(&part.tally);
                if earlier.as_ref().is_none_or(|it| !it.files.contains(file)) {
                    own_tokens += part.tally.tokens;
                }
                let memory_bytes_peak = last.memory_bytes_peak.max(part.summary.memory_bytes_peak);
                last = TrainSummary { memory_bytes_peak, ..part.summary };
            }
            Err(error) if error.is_retryable() => return Err(error),
            // Damaged totals do not cost the rows.
            Err(error) => {
                log(
                    coordinator,
                    job,
                    format!("the totals of the job are incomplete: {error}"),
                    now_ms,
                );
            }
        }
    }
    let seconds = now_ms.saturating_sub(job.started_ms.unwrap_or(now_ms)).max(1) as f64 / 1e3;
    let summary = TrainSummary {
        steps: job.checkpoint.as_ref().map_or(0, |it| it.step),
        tokens: tally.tokens,
        rows: tally.kept,
        seconds,
        tokens_per_second: own_tokens as f64 / seconds,
        results: tally.metrics(),
        rewards: coordinator.journal.evaluations(job.id).rewards,
        ..last
    };
    Ok(PartTotals { tally, summary })
}
