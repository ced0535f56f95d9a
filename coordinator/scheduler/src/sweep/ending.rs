//! The endings of trials and sweeps, from those of their jobs.

use fleetune_shared::SweepPhase;
use fleetune_shared::ending::{Ending, StopCause};
use fleetune_shared::stop_reason::cut_short_cause;

use crate::state::{Job, State, Sweep, SweepTrial};

/// Returns how a sweep that has `lost` so many trials has ended; `None` until it has.
pub(crate) fn sweep_ending(state: &State, sweep: &Sweep, lost: u64) -> Option<Ending> {
    if !sweep.phase.is_final() {
        return None;
    }
    let lacks_results = lost > 0 || state.best_trial(sweep).is_none();
    let matters = |trial: &&SweepTrial| match lacks_results {
        true => is_lost(state, trial),
        false => state.final_result(trial).is_some(),
    };
    let trials = sweep.trials.iter().filter(matters).map(|trial| trial_ending(state, trial));
    Ending::of_sweep(sweep.phase, lacks_results, trials)
}

/// Returns how a sweep that lacked results had ended by `at_ms`. The trials forget a job that was
/// repeated, so the jobs tell.
pub(crate) fn ending_of_losses(state: &State, sweep: &Sweep, at_ms: u64) -> Option<Ending> {
    let jobs = state.in_sweep(&sweep.spec.name).into_iter().filter_map(|id| state.job(id));
    let ended = jobs.filter(|job| job.ended_ms.is_some_and(|ms| ms <= at_ms));
    // A cancelled trial is no loss.
    let endings = ended.filter_map(Job::ending).filter(|it| *it != Ending::Cancelled);
    Ending::of_sweep(SweepPhase::Ended, true, endings)
}

/// Returns whether a trial failed or was cut short. A job that meets its time limit before its first
/// checkpoint fails without a kind of failure, which its trial therefore lacks too.
fn is_lost(state: &State, trial: &SweepTrial) -> bool {
    let ending = trial.job.and_then(|id| state.job(id)?.ending());
    trial.has_failed() || (trial.excluded.is_some() && ending == Some(Ending::Failed))
}

/// Returns the ending of a trial that has ended. Without a job, its exclusion tells.
fn trial_ending(state: &State, trial: &SweepTrial) -> Ending {
    if let Some(ending) = trial.job.and_then(|id| state.job(id)?.ending()) {
        return ending;
    }
    let Some(exclusion) = &trial.excluded else { return Ending::Complete };
    match cut_short_cause(&exclusion.message) {
        Some(reason) => Ending::Stopped(StopCause::of_reason(reason)),
        None => Ending::Failed,
    }
}
