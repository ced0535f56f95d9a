//! Requests that set the priority or the concurrency of a sweep, add values to it, or repeat its lost
//! trials.

use std::sync::Arc;

use fleetune_scheduler::state::{Refusal, State, Sweep};
use fleetune_scheduler::sweep::control::{
    self, RetryCandidates, retry_candidates, set_concurrency, set_priority,
};
use fleetune_scheduler::sweep::extension;
use fleetune_shared::sweep_control::{AdjustmentReply, SweepAdjustment};
use fleetune_shared::{AnnotatedSubmission, Submission, SweepSpec};

use super::caller::Caller;
use super::sweeps::{find, input_files, propose_in_turn};
use super::{once, secrets, submission, sweeps};
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Applies an adjustment to a sweep, if the caller may change it.
pub(crate) async fn adjust(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: &str,
    adjustment: SweepAdjustment,
) -> Result<AdjustmentReply, Error> {
    sweeps::require_changeable(coordinator, caller, name).await?;
    if once::receipt(coordinator, caller).is_some() {
        return Ok(AdjustmentReply::default());
    }
    match adjustment {
        SweepAdjustment::Priority { priority } => {
            caller.set_subject(format!("{name} to priority {priority}"));
            propose_in_turn(coordinator, caller, name, |state, sweep| {
                Ok(vec![set_priority(state, sweep, priority)?])
            })
            .await?;
        }
        SweepAdjustment::Concurrency { trials } => {
            caller.set_subject(format!("{name} to {trials} trials at once"));
            propose_in_turn(coordinator, caller, name, |_, sweep| {
                Ok(vec![set_concurrency(sweep, trials)?])
            })
            .await?;
        }
        SweepAdjustment::AddValues { spec } => {
            return Box::pin(add_values(coordinator, caller, name, *spec)).await;
        }
        SweepAdjustment::Retry => return Box::pin(retry(coordinator, caller, name)).await,
    }
    Ok(AdjustmentReply::default())
}

/// Returns the specification of a sweep, if the caller may change the sweep.
pub(crate) async fn spec(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: &str,
) -> Result<SweepSpec, Error> {
    sweeps::require_changeable(coordinator, caller, name).await?;
    coordinator.state(|state| {
        let spec = find(state, name)?.spec.clone();
        let is_shown = caller.is_owner(state, &spec.user);
        Ok(if is_shown { spec } else { secrets::hidden_sweep_spec(spec) })
    })
}

/// Gives a sweep a specification with more values or trials, after the checks of a submission.
async fn add_values(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: &str,
    spec: SweepSpec,
) -> Result<AdjustmentReply, Error> {
    let stored = coordinator.state(|state| find(state, name).map(|sweep| sweep.spec.clone()))?;
    let spec = secrets::restored_sweep(spec, &stored);
    let spec = SweepSpec { name: name.to_owned(), user: stored.user, ..spec };
    let (spec, warnings) = submission::admitted_sweep(coordinator, caller, spec).await?;
    let files = input_files(&spec);
    let blobs = files.iter().map(|file| file.blob).collect();
    let decide = |state: &State, sweep: &Sweep| {
        extension::add_values(state, sweep, spec.clone(), coordinator.clock.now_ms())
    };
    // A request that is refused anyway waits neither for copies nor for the turn.
    coordinator.state(|state| decide(state, find(state, name)?))?;
    let _pinned = coordinator.require_copies(files).await?;
    let mut added = 0;
    propose_in_turn(coordinator, caller, name, |state, sweep| {
        let command;
        (command, added) = decide(state, sweep)?;
        caller.set_subject(format!("{name}, by {added} trials"));
        Ok(vec![command])
    })
    .await?;
    coordinator.blobs.mark_referenced(&blobs);
    Ok(AdjustmentReply { repeated: added, warnings })
}

/// Lets the failed and cancelled trials whose jobs pass the checks of a submission begin again.
async fn retry(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: &str,
) -> Result<AdjustmentReply, Error> {
    let refused = |why: &str| {
        let why = format!("cannot repeat its trials: {why}");
        Error::from(Refusal::Sweep { sweep: name.to_owned(), why })
    };
    let sweep = name.to_owned();
    let candidates = move |coordinator: &Coordinator| {
        let now_ms = coordinator.clock.now_ms();
        coordinator.state(|state| retry_candidates(state, find(state, &sweep)?, now_ms))
    };
    let RetryCandidates { wanted, trials } = coordinator.read_local(candidates).await??;
    let (mut numbers, mut specs, mut left_out) = (Vec::new(), Vec::new(), Vec::new());
    for (number, spec) in trials {
        match spec {
            Ok(spec) => {
                numbers.push(number);
                specs.push(spec);
            }
            Err(why) => left_out.push(format!("trial {}: {why}", number + 1)),
        }
    }
    if specs.is_empty() {
        return Err(refused(&left_out[0]));
    }
    let files = specs.iter().flat_map(|spec| &spec.inputs).map(|it| it.file.clone()).collect();
    let _pinned = match coordinator.require_copies(files).await {
        Err(Error::Unready(_)) => return Err(refused("its model or data was removed")),
        found => found?,
    };
    let verdict = submission::dry_run(
        coordinator,
        caller,
        AnnotatedSubmission::from(Submission::Jobs(specs)),
    )
    .await?;
    let mut repeated = Vec::new();
    for (number, job) in numbers.into_iter().zip(verdict.jobs) {
        if job.prospect.is_refusal() {
            left_out.push(job.plan.summary);
        } else if repeated.len() < wanted {
            repeated.push(number);
        }
    }
    let mut reply = AdjustmentReply { repeated: repeated.len() as u64, warnings: verdict.warnings };
    if repeated.len() < wanted {
        let why = left_out.first().map_or("", String::as_str);
        if repeated.is_empty() {
            return Err(refused(why));
        }
        let missing = wanted - repeated.len();
        reply.warnings.push(format!("{missing} of {wanted} trials still cannot run: {why}"));
    }
    caller.set_subject(format!("{name}, to repeat {} trials", repeated.len()));
    propose_in_turn(coordinator, caller, name, |state, sweep| {
        Ok(vec![control::retry(state, sweep, repeated)])
    })
    .await?;
    Ok(reply)
}
