//! Decisions of the leader about trials that were stopped before their last step.
//!
//! Its sweep has lost such a trial, unless it [is ranked](Ending::is_ranked).
//!
//! Applying `EndStop` counts every stopped trial, as the logs of releases require. These decisions
//! go into the log after their commands, in the same entry.

use fleetune_shared::ending::Ending;
use fleetune_shared::stop_reason::{cut_short_cause, cut_short_message};
use fleetune_shared::{JobId, RungResult};

use crate::state::sweep_control::SweepOperation;
use crate::state::{Command, State, SweepTrial};

/// Returns the command after an `EndStop` that takes its trial out of the ranking; `None` for
/// other commands, and if the trial counts.
#[must_use]
pub fn exclusion(state: &State, command: &Command) -> Option<Command> {
    let Command::EndStop { job: id, result: Some(result), .. } = command else { return None };
    let job = state.job(*id)?;
    let sweep = state.sweep(job.spec.sweep.as_ref()?)?;
    let (cause, reason) = job.stop_cause().zip(job.stop_reason())?;
    let is_in_mean = !sweep.spec.recipe.averaged_seeds().is_empty();
    if Ending::Stopped(cause).is_ranked(is_in_mean) {
        return None;
    }
    Some(Command::SweepControl(SweepOperation::CutShort {
        sweep: sweep.spec.name.clone(),
        job: *id,
        message: cut_short_message(reason, result.summary.steps, *id),
    }))
}

/// Lets the jobs of a `Fill` also replace stopped jobs that are ranked.
#[must_use]
pub fn replacing(state: &State, mut command: Command) -> Command {
    if let Command::SweepControl(SweepOperation::Fill { jobs, .. }) = &mut command {
        for filling in jobs {
            let sweep = state.sweep(&filling.sweep);
            let trial = sweep.and_then(|it| it.trials.get(filling.trial as usize));
            filling.replaces = trial.and_then(|it| ranked_job(state, it));
        }
    }
    command
}

/// Returns the job of a trial that is ranked although it was stopped.
pub(super) fn ranked_job(state: &State, trial: &SweepTrial) -> Option<JobId> {
    let job = state.job(trial.job?)?;
    (job.was_stopped() && state.final_result(trial).is_some()).then_some(job.id)
}

/// Returns the results of a trial that count for pruning.
///
/// One that was cut short keeps the rungs that it has passed. Otherwise the next best would take its
/// place and meet the same limit.
pub(super) fn results_for_pruning(trial: &SweepTrial) -> &[RungResult] {
    match &trial.excluded {
        None => &trial.results,
        Some(exclusion) if cut_short_cause(&exclusion.message).is_some() => {
            &trial.results[..trial.results.partition_point(|it| it.rung < trial.rung)]
        }
        Some(_) => &[],
    }
}
