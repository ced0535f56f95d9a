//! Changes of one job that its owner and admins may request. Repeating a request changes nothing.

use fleetune_scheduler::state::{Command, Job, Refusal};
use fleetune_shared::recipe::EvalStrategy;
use fleetune_shared::{AnnotationChange, JobId, Weights};

use super::caller::Caller;
use super::once;
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Returns a job that the caller may change. `action` completes "only … can".
pub(crate) async fn own_job(
    coordinator: &Coordinator,
    caller: &Caller,
    id: JobId,
    action: &str,
) -> Result<Job, Error> {
    caller.set_subject(id);
    coordinator.node.read_barrier().await?;
    coordinator.state(|state| {
        caller.require_job(state, id, action)?;
        Ok(state.job(id).ok_or(Refusal::UnknownJob(id))?.clone())
    })
}

/// Accepts the refusal to change a job that has ended. The reply shows its phase.
pub(crate) fn unless_ended(outcome: Result<(), Error>) -> Result<(), Error> {
    match outcome {
        Err(Error::Refused(Refusal::Ended { .. })) => Ok(()),
        outcome => outcome,
    }
}

/// Cancels a job that has not ended.
pub(crate) async fn cancel(
    coordinator: &Coordinator,
    caller: &Caller,
    id: JobId,
) -> Result<(), Error> {
    own_job(coordinator, caller, id, "cancel it").await?;
    let now_ms = coordinator.clock.now_ms();
    once::propose(coordinator, caller, Command::Cancel { job: id, now_ms }).await
}

/// Asks a training to end with weights of its checkpoint as the result.
pub(crate) async fn stop(
    coordinator: &Coordinator,
    caller: &Caller,
    id: JobId,
    keep: Option<Weights>,
) -> Result<(), Error> {
    let job = own_job(coordinator, caller, id, "stop it").await?;
    if !job.is_final() {
        require_stoppable(&job, keep)?;
    }
    let (reason, now_ms) = (stop_reason(caller), coordinator.clock.now_ms());
    once::propose(coordinator, caller, Command::Stop { job: id, keep, reason, now_ms }).await
}

/// Returns the reason that a job gets if the caller stops it.
pub(super) fn stop_reason(caller: &Caller) -> String {
    format!("stopped by {}", caller.user().map_or("a user", |name| name.as_str()))
}

/// Returns an error if a job can never have the weights that a stop is to keep.
fn require_stoppable(job: &Job, keep: Option<Weights>) -> Result<(), Error> {
    let id = job.id;
    let kind = job.spec.kind().name();
    let Some(recipe) = job.spec.common().recipe() else {
        return Err(Error::Invalid(format!(
            "job {id} is of kind {kind} and has no weights to keep; `fleetune job cancel {id}` ends it"
        )));
    };
    let evaluates = recipe.evaluation.strategy != EvalStrategy::No || recipe.evaluation.on_start;
    if keep == Some(Weights::Best) && !evaluates {
        return Err(Error::Invalid(format!(
            "job {id} is never evaluated, so it has no best weights; use `--keep latest`"
        )));
    }
    Ok(())
}

/// Changes the priority of a job that has not ended.
pub(crate) async fn set_priority(
    coordinator: &Coordinator,
    caller: &Caller,
    id: JobId,
    priority: i32,
) -> Result<(), Error> {
    let job = own_job(coordinator, caller, id, "change its priority").await?;
    caller.set_subject(format!("{id} from {} to {priority}", job.spec.priority));
    coordinator
        .state(|state| state.require_priority(&job.spec.user, priority, &format!("job {id}")))?;
    once::propose(coordinator, caller, Command::SetPriority { job: id, priority }).await
}

/// Changes the tags and the note of a job.
pub(crate) async fn annotate(
    coordinator: &Coordinator,
    caller: &Caller,
    id: JobId,
    change: AnnotationChange,
) -> Result<(), Error> {
    own_job(coordinator, caller, id, "change its tags and note").await?;
    change.check().map_err(|why| Error::Invalid(why.to_string()))?;
    let _turn = coordinator.removal_turn.read().await;
    once::propose(coordinator, caller, Command::Annotate { job: id, change }).await
}
