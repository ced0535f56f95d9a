//! The view of a pipeline.

use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{JobId, PipelineView, StagePhase, StageView, StageWork};

use super::outcome::outcome;
use super::registration;
use crate::state::{Pipeline, Stage, State};
use crate::sweep::control::losses;

/// Returns the [`outcome`] of a stage as its pipeline found it, with the trials that a sweep has lost.
fn shown_outcome(
    state: &State,
    pipeline: &Pipeline,
    stage: &Stage,
) -> (StagePhase, Option<JobId>, Option<String>) {
    let Stage::Sweep { sweep: name, reused } = stage else { return outcome(state, stage) };
    let Some(sweep) = state.sweep_of_stage(pipeline, stage) else {
        return (StagePhase::Failed, None, Some("its sweep was removed".into()));
    };
    let used = state.best_before_repair(name, &pipeline.spec.name).copied();
    if used.is_none() && state.was_cancelled_before_repair(name, &pipeline.spec.name) {
        // Once a sweep runs again, the state no longer tells a stop from a cancellation.
        return (StagePhase::Failed, None, Some("its sweep was cancelled or stopped".into()));
    }
    let (phase, job, why) = match used {
        None => outcome(state, stage),
        Some(Some(job)) => outcome(state, &Stage::Job { job, reused: *reused }),
        Some(None) => (StagePhase::Failed, None, Some("its sweep had no complete trial".into())),
    };
    let mut remarks = Vec::from_iter(why.into_iter().chain(losses(state, sweep).message));
    if state.is_continued_by(name, &pipeline.spec.name) {
        remarks.push("this stage continues an earlier sweep, whose trials count".into());
    }
    if let Some(used) = used.filter(|used| *used != state.best_trial(sweep)) {
        remarks.push(match used {
            Some(_) => "its sweep found a better trial after the pipeline's end".into(),
            None => "a trial was completed after the pipeline's end".into(),
        });
        if state.has_stored_winner(sweep) {
            remarks.push("submit the pipeline again to use that trial".into());
        }
    }
    (phase, job, (!remarks.is_empty()).then(|| remarks.join("; ")))
}

/// Returns the view of a pipeline.
#[must_use]
pub fn view(state: &State, pipeline: &Pipeline, _now_ms: u64) -> PipelineView {
    let stages = state.shown_stages(pipeline).into_iter().map(|index| {
        let (spec, stage) = (&pipeline.spec.stages[index], &pipeline.stages[index]);
        let (mut phase, job, message) = match &spec.work {
            StageWork::Register { spec } => {
                registration::shown_outcome(state, pipeline, spec, stage)
            }
            StageWork::Job { .. } | StageWork::Sweep { .. } => {
                shown_outcome(state, pipeline, stage)
            }
        };
        // A later removal of its result does not undo the success of a stage.
        if let Stage::Job { reused, .. } | Stage::Sweep { reused, .. } = stage
            && pipeline.had_succeeded_at(index)
        {
            phase = if *reused { StagePhase::Reused } else { StagePhase::Succeeded };
        }
        let needs =
            spec.needs.iter().flat_map(|need| state.stages_for(pipeline, need.stage as usize));
        StageView {
            name: spec.name.clone(),
            needs: needs.map(|need| pipeline.spec.stages[need].name.clone()).collect(),
            phase,
            job,
            sweep: match stage {
                Stage::Sweep { sweep, .. } => Some(sweep.clone()),
                _ => None,
            },
            message,
        }
    });
    let typed = state.name_in_command(GroupKind::Pipeline, &pipeline.spec.name);
    PipelineView {
        lasting_name: (typed != pipeline.spec.name).then_some(typed),
        user: pipeline.spec.user.clone(),
        submitted_ms: pipeline.submitted_ms,
        ended_ms: pipeline.ended_ms,
        stages: stages.collect(),
        promotions: pipeline.promotions().to_vec(),
        ..PipelineView::new(pipeline.spec.name.clone(), pipeline.phase)
    }
}
