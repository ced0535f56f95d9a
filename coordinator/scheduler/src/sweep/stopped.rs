//! Decisions of the leader about trials that were stopped before their last step.
//!
//! Such a trial is not complete, and its sweep has lost it. The one exception is a user's own stop
//! in a sweep of single trials, which asks to rank the kept weights.
//!
//! Applying `EndStop` counts every stopped trial, as the logs of releases require. These decisions
//! go into the log beside their commands, once all members read [`LEVEL`].

use fleetune_shared::JobId;
use fleetune_shared::internal::recipe_of_sweep;

use crate::state::log::operation::Operation;
use crate::state::sweep_control::SweepOperation;
use crate::state::{Command, State, SweepTrial};

/// Lowest level at which members read the operations of this module.
pub const LEVEL: u32 = 4;

/// Returns the operation beside an `EndStop` that takes its trial out of the ranking; `None` for
/// other commands, and if the trial counts.
#[must_use]
pub fn exclusion(state: &State, command: &Command) -> Option<Operation> {
    let Command::EndStop { job: id, result: Some(result), .. } = command else { return None };
    let job = state.job(*id)?;
    let sweep = state.sweep(job.spec.sweep.as_ref()?)?;
    let is_at_limit = job.deadline_ms() == Some(0);
    if !is_at_limit && recipe_of_sweep(&sweep.spec).averaged_seeds().is_empty() {
        return None;
    }
    let (reason, step) = (&job.stop.as_ref()?.reason, result.summary.steps);
    Some(Operation::SweepControl(SweepOperation::CutShort {
        sweep: sweep.spec.name.clone(),
        job: *id,
        message: format!("{reason} after step {step}; `fleetune job resume {id}` completes it"),
    }))
}

/// Lets the jobs of a `Fill` also replace stopped jobs that are ranked.
#[must_use]
pub fn replacing(state: &State, mut operation: Operation) -> Operation {
    if let Operation::SweepControl(SweepOperation::Fill { jobs, .. }) = &mut operation {
        for filling in jobs {
            let sweep = state.sweep(&filling.sweep);
            let trial = sweep.and_then(|it| it.trials.get(filling.trial as usize));
            filling.replaces = trial.and_then(|it| ranked_job(state, it));
        }
    }
    operation
}

/// Returns the job of a trial that is ranked although it was stopped.
pub(super) fn ranked_job(state: &State, trial: &SweepTrial) -> Option<JobId> {
    let job = state.job(trial.job?)?;
    (job.stop.is_some() && state.final_result(trial).is_some()).then_some(job.id)
}
