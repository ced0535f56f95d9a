//! Decision of the leader that a stage continues a stopped sweep, instead of beginning an equal one.
//!
//! Take a grid of three trials, of which two had finished when its pipeline was stopped. The next
//! pipeline with the same stage takes that sweep over, and trains only the third trial again.

use fleetune_shared::{SweepPhase, SweepSpec};

use crate::pipeline::equal_sweeps;
use crate::state::log::operation::Operation;
use crate::state::sweep_control::{SweepContinuation, SweepOperation};
use crate::state::{Command, Phase, StageStart, State, Sweep, SweepTrial};

/// Returns the operation that replaces a `BeginStage`; `None` for other commands, and if the stage
/// continues no sweep.
///
/// It needs no check of the members' level, because only a stop of that level leaves such a sweep.
#[must_use]
pub fn continuation(state: &State, command: &Command) -> Option<Operation> {
    let Command::BeginStage { pipeline, stage, start: StageStart::Sweep { spec }, .. } = command
    else {
        return None;
    };
    let sweep = sweep_to_continue(state, spec)?;
    let trials = (0..).zip(&sweep.trials).filter(|(_, trial)| begins_again(state, trial));
    Some(Operation::SweepControl(SweepOperation::Continue(Box::new(SweepContinuation {
        pipeline: pipeline.clone(),
        stage: *stage,
        spec: SweepSpec { name: sweep.spec.name.clone(), ..(**spec).clone() },
        trials: trials.map(|(number, _)| number).collect(),
    }))))
}

/// Returns what a dry run says of a stage with this sweep, if it continues a stopped one.
pub(crate) fn continuation_note(state: &State, spec: &SweepSpec) -> Option<String> {
    let sweep = sweep_to_continue(state, spec)?;
    let (name, finished) = (&sweep.spec.name, count_finished(state, sweep));
    Some(format!("continues the stopped sweep `{name}`, and reuses {finished} of its trials"))
}

/// Returns the stopped sweep of an earlier pipeline that has the most finished trials, if any has one.
fn sweep_to_continue<'a>(state: &'a State, spec: &SweepSpec) -> Option<&'a Sweep> {
    let sweeps = equal_sweeps(state, spec, |sweep| {
        let name = &sweep.spec.name;
        sweep.phase == SweepPhase::Cancelled
            && state.is_stopped_sweep(name)
            && state.pipelines_with_sweep(name).next().is_some()
            && state.pipeline_that_uses(sweep).is_none()
            && count_finished(state, sweep) > 0
    });
    sweeps.into_iter().max_by_key(|sweep| count_finished(state, sweep))
}

/// Counts the trials that have run to their end, and whose results are stored.
fn count_finished(state: &State, sweep: &Sweep) -> usize {
    let complete = sweep.trials.iter().filter(|trial| state.final_result(trial).is_some());
    complete.filter(|trial| !begins_again(state, trial)).count()
}

/// Returns whether a trial is trained again. One that has failed or was pruned stays so, as it
/// would have without the stop.
fn begins_again(state: &State, trial: &SweepTrial) -> bool {
    let Some(id) = trial.job else { return false };
    let Some(job) = state.job(id) else { return !trial.pruned };
    match job.phase {
        // It may still win, and later stages would then need its files.
        Phase::Succeeded { .. } => job.was_stopped() || !job.has_result(),
        Phase::Cancelled => true,
        _ => false,
    }
}
