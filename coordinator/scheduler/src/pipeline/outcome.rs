//! The phase of a stage, from its job or its sweep.

use fleetune_shared::ending::Ending;
use fleetune_shared::registry::Promotion;
use fleetune_shared::stop_reason::cut_short_message;
use fleetune_shared::sweep_ranking::is_comparable;
use fleetune_shared::{JobId, StagePhase, SweepPhase};

use crate::state::{Job, Phase, RegisterEnd, Stage, State};

/// Returns the phase of a stage, its job, and the reason for a failure.
pub(super) fn outcome(state: &State, stage: &Stage) -> (StagePhase, Option<JobId>, Option<String>) {
    let of_job = |job: JobId, reused: bool| {
        let failed = |why: &str| (StagePhase::Failed, Some(job), Some(why.to_owned()));
        let Some(known) = state.job(job) else { return failed("its job was removed") };
        let Some(ending) = known.ending() else { return (StagePhase::Running, Some(job), None) };
        match ending {
            Ending::Failed => failed(known.failure.as_ref().map_or("", |it| it.message.as_str())),
            Ending::Cancelled | Ending::Pruned => failed("its job was cancelled"),
            _ if !known.has_result() => failed("the files of its result were removed"),
            _ if !ending.is_success() => failed(&cut_short(state, known)),
            _ if reused => (StagePhase::Reused, Some(job), None),
            _ => (StagePhase::Succeeded, Some(job), None),
        }
    };
    match stage {
        Stage::Waiting => (StagePhase::Waiting, None, None),
        Stage::Skipped { message } => (StagePhase::Skipped, None, Some(message.clone())),
        Stage::Registration { end, promotions } => match end {
            _ if !promotions.iter().all(Promotion::has_alias) => (StagePhase::Failed, None, None),
            RegisterEnd::Added(_) => (StagePhase::Succeeded, None, None),
            RegisterEnd::Equal(_) => (StagePhase::Reused, None, None),
            RegisterEnd::Refused(why) => (StagePhase::Failed, None, Some(why.clone())),
        },
        Stage::Job { job, reused } => of_job(*job, *reused),
        Stage::Sweep { sweep, reused } => {
            let Some(found) = state.sweep(sweep) else {
                return (StagePhase::Failed, None, Some("its sweep was removed".into()));
            };
            if !found.phase.is_final() {
                return (StagePhase::Running, None, None);
            }
            match state.best_trial(found) {
                _ if found.phase == SweepPhase::Cancelled => {
                    let end = if state.is_stopped_sweep(sweep) { "stopped" } else { "cancelled" };
                    (StagePhase::Failed, None, Some(format!("its sweep was {end}")))
                }
                Some(job) => of_job(job, *reused),
                None if !is_comparable(found.note.as_deref()) => {
                    (StagePhase::Failed, None, found.note.clone())
                }
                None if !found.spec.recipe.averaged_seeds().is_empty() => {
                    let why = "no group of seeds of its sweep is complete";
                    (StagePhase::Failed, None, Some(why.into()))
                }
                None => {
                    (StagePhase::Failed, None, Some("no trial of its sweep is complete".into()))
                }
            }
        }
    }
}

/// Says why a stage does not pass on the result of its stopped job, in the words for a lost trial.
fn cut_short(state: &State, job: &Job) -> String {
    let steps = match &job.phase {
        Phase::Succeeded { summary, .. } => summary.steps,
        _ => 0,
    };
    let reason = job.stop_reason().unwrap_or_default();
    let mut later = state.jobs().rev().take_while(|it| it.id > job.id);
    match later.find(|it| it.resumed_from == Some(job.id)) {
        Some(next) => format!("{reason} after step {steps}; job {} has resumed it", next.id),
        None => cut_short_message(reason, steps, job.id),
    }
}
