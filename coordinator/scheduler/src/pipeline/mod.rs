//! Decisions of the leader about pipelines, and views of them.
//!
//! ```text
//!   steps ─▶ outcome of each stage ─▶ start: its job or sweep, with the results that it needs
//!                                       ├─▶ earlier: reuse, resume or take over what counts
//!                                       └─▶ tests: one stage for each trial
//!   all have succeeded ─▶ registration: the result becomes a version ─▶ the pipeline ends
//! ```

mod earlier;
mod outcome;
pub mod registration;
mod start;
mod tests_of_trials;
mod view;

use std::collections::BTreeSet;

use fleetune_shared::{PipelinePhase, StagePhase, SweepPhase};

pub(crate) use earlier::StartMode;
pub(crate) use start::planned_starts;
pub(crate) use tests_of_trials::check_templates;
pub use view::view;

use self::outcome::outcome;
use self::start::Starter;
use crate::state::pipeline_control::PipelineChange;
use crate::state::{Command, Phase, Pipeline, Stage, StageStart, State};

/// Changes of one entry of the log.
type Step = Vec<Command>;

/// Returns whether a step only begins a stage or ends a pipeline. Other steps can make it obsolete.
#[must_use]
pub fn is_plain(step: &[Command]) -> bool {
    matches!(step, [Command::BeginStage { .. } | Command::EndPipeline { .. }])
}

/// Returns the steps that begin stages and end pipelines.
#[must_use]
pub fn steps(state: &State, now_ms: u64) -> Vec<Step> {
    let of_pipeline = |pipeline| steps_of(state, pipeline, now_ms);
    let mut all = Vec::from_iter(state.running_pipelines().flat_map(of_pipeline));
    // Only one stage may adopt a job. The others decide anew in the next round.
    let mut adopted = BTreeSet::new();
    all.retain(|step| match step.as_slice() {
        [
            Command::BeginStage {
                start: StageStart::Reuse { stage: Stage::Job { job, reused: false } },
                ..
            },
        ] => adopted.insert(*job),
        _ => true,
    });
    all
}

/// Returns the command that ends the pipeline `name` in a `phase`.
#[must_use]
pub fn ending(state: &State, name: &str, phase: PipelinePhase, now_ms: u64) -> Command {
    let stages = state.pipeline(name).map_or(&[][..], |it| &it.stages);
    let succeeded = (0..).zip(stages).filter(|(_, stage)| has_succeeded(outcome(state, stage).0));
    let succeeded = succeeded.map(|(index, _)| index).collect();
    Command::EndPipeline { pipeline: name.to_owned(), phase, succeeded, now_ms }
}

fn has_succeeded(phase: StagePhase) -> bool {
    matches!(phase, StagePhase::Succeeded | StagePhase::Reused)
}

fn has_failed(phase: StagePhase) -> bool {
    matches!(phase, StagePhase::Failed | StagePhase::Skipped)
}

fn steps_of(state: &State, pipeline: &Pipeline, now_ms: u64) -> Vec<Step> {
    let name = &pipeline.spec.name;
    let end = |phase| vec![vec![ending(state, name, phase, now_ms)]];
    let phases = Vec::from_iter(pipeline.stages.iter().map(|stage| outcome(state, stage).0));
    let shown = state.shown_working_stages(pipeline);
    let has_phase = |phase: StagePhase| shown.iter().any(|index| phases[*index] == phase);
    if state.is_stopping_pipeline(name) {
        if has_phase(StagePhase::Running) {
            return Vec::new();
        }
        // If each stage has begun and has kept its work, the pipeline ends as usual.
        if shown.iter().any(|index| is_left_undone(state, &pipeline.stages[*index])) {
            return end(PipelinePhase::Cancelled);
        }
    }
    if !has_phase(StagePhase::Waiting) && !has_phase(StagePhase::Running) {
        if shown.iter().any(|index| has_failed(phases[*index])) {
            return end(PipelinePhase::Failed);
        }
        return registration::end_after_success(state, pipeline).map_or_else(Vec::new, end);
    }
    let waiting = shown.iter().copied().filter(|index| phases[*index] == StagePhase::Waiting);
    let step = |index| begin(state, pipeline, (index, &phases), now_ms);
    // All tests get their stages before any begins.
    let mut templates = waiting.clone().filter(|index| state.tests_at(pipeline, *index).is_some());
    templates.find_map(step).map_or_else(|| waiting.filter_map(step).collect(), |step| vec![step])
}

/// Returns the step that begins or skips a waiting stage; `None` until the stages that it needs have ended.
fn begin(
    state: &State,
    pipeline: &Pipeline,
    (index, phases): (usize, &[StagePhase]),
    now_ms: u64,
) -> Option<Step> {
    let needs = pipeline.spec.stages[index].needs.iter();
    let needs = Vec::from_iter(needs.flat_map(|it| state.stages_for(pipeline, it.stage as usize)));
    let start = if let Some(failed) = needs.iter().find(|need| has_failed(phases[**need])) {
        let failed = &pipeline.spec.stages[*failed].name;
        let message = format!("it needs `{failed}`, which did not succeed");
        StartMode::Plain(StageStart::Skip { message })
    } else if !needs.iter().all(|need| has_succeeded(phases[*need])) {
        return None;
    } else if let Some(tests) = state.tests_at(pipeline, index) {
        let added = tests_of_trials::next_tests(state, pipeline, index, tests);
        return Some(vec![Command::PipelineControl(PipelineChange::AddTests(Box::new(added)))]);
    } else {
        let tests = state.trial_tests(pipeline).iter().map(|it| &it.tests).collect();
        Starter { state, pipeline: &pipeline.spec, tests }.begin(&pipeline.stages, index)
    };
    start.into_step(state, &pipeline.spec.name, index as u32, now_ms)
}

/// Returns whether a stage of a stopped pipeline never began, or was cancelled.
fn is_left_undone(state: &State, stage: &Stage) -> bool {
    match stage {
        Stage::Waiting => true,
        Stage::Registration { .. } | Stage::Skipped { .. } => false,
        Stage::Job { job, .. } => state.job(*job).is_some_and(|it| it.phase == Phase::Cancelled),
        Stage::Sweep { sweep, .. } => {
            state.sweep(sweep).is_some_and(|it| it.phase == SweepPhase::Cancelled)
        }
    }
}
