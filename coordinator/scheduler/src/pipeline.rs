//! Decisions of the leader about pipelines, and views of them.

use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{
    ArtifactFile, EvalSpec, Input, InputRole, JobId, JobSpec, MergeSpec, PipelinePhase,
    PipelineView, RewardModelName, StagePhase, StageView, StageWork, SweepPhase, SweepSpec, Work,
};

use crate::state::{Command, Job, Phase, Pipeline, Stage, StageStart, State};

/// Returns the commands that begin stages and end pipelines.
#[must_use]
pub fn decide(state: &State, now_ms: u64) -> Vec<Command> {
    state.running_pipelines().flat_map(|pipeline| decide_one(state, pipeline, now_ms)).collect()
}

fn decide_one(state: &State, pipeline: &Pipeline, now_ms: u64) -> Vec<Command> {
    let name = || pipeline.spec.name.clone();
    let phases: Vec<StagePhase> =
        pipeline.stages.iter().map(|stage| outcome(state, stage).0).collect();
    let mut commands = Vec::new();
    for (index, stage) in pipeline.spec.stages.iter().enumerate() {
        if phases[index] != StagePhase::Waiting {
            continue;
        }
        let needs = || stage.needs.iter().map(|need| need.stage as usize);
        let failed =
            needs().find(|need| matches!(phases[*need], StagePhase::Failed | StagePhase::Skipped));
        let has_succeeded =
            |need: usize| matches!(phases[need], StagePhase::Succeeded | StagePhase::Reused);
        let start = match failed {
            Some(failed) => {
                let failed = &pipeline.spec.stages[failed].name;
                StageStart::Skip { message: format!("it needs `{failed}`, which did not succeed") }
            }
            None if needs().all(has_succeeded) => start(state, pipeline, index),
            None => continue,
        };
        let stage = index as u32;
        commands.push(Command::BeginStage { pipeline: name(), stage, start, now_ms });
    }
    let is_open = |phase: &StagePhase| matches!(phase, StagePhase::Waiting | StagePhase::Running);
    if commands.is_empty() && !phases.iter().any(is_open) {
        let failed = |phase: &StagePhase| matches!(phase, StagePhase::Failed | StagePhase::Skipped);
        let phase = match phases.iter().any(failed) {
            true => PipelinePhase::Failed,
            false => PipelinePhase::Succeeded,
        };
        commands.push(Command::EndPipeline { pipeline: name(), phase, now_ms });
    }
    commands
}

/// Returns the phase of a stage, its job, and the reason for a failure.
fn outcome(state: &State, stage: &Stage) -> (StagePhase, Option<JobId>, Option<String>) {
    let of_job = |job: JobId, reused: bool| {
        let known = state.job(job);
        let failed = |why: &str| (StagePhase::Failed, Some(job), Some(why.to_owned()));
        match known.map(|known| (known, known.phase.kind())) {
            None => failed("its job was removed"),
            Some((known, JobPhase::Succeeded)) if !known.has_result() => {
                failed("the files of its result were removed")
            }
            Some((_, JobPhase::Succeeded)) if reused => (StagePhase::Reused, Some(job), None),
            Some((_, JobPhase::Succeeded)) => (StagePhase::Succeeded, Some(job), None),
            Some((known, JobPhase::Failed)) => {
                failed(known.failure.as_ref().map_or("", |failure| failure.message.as_str()))
            }
            Some((_, JobPhase::Cancelled | JobPhase::Pruned)) => failed("its job was cancelled"),
            Some(_) => (StagePhase::Running, Some(job), None),
        }
    };
    match stage {
        Stage::Waiting => (StagePhase::Waiting, None, None),
        Stage::Skipped { message } => (StagePhase::Skipped, None, Some(message.clone())),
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
                    (StagePhase::Failed, None, Some("its sweep was cancelled".into()))
                }
                Some(job) => of_job(job, *reused),
                None => {
                    (StagePhase::Failed, None, Some("no trial of its sweep is complete".into()))
                }
            }
        }
    }
}

/// Returns the beginning of a stage whose needs have succeeded.
fn start(state: &State, pipeline: &Pipeline, index: usize) -> StageStart {
    let stage = &pipeline.spec.stages[index];
    let (mut inputs, mut merged, mut first) = (Vec::new(), None, None);
    for need in &stage.needs {
        let (_, job, _) = outcome(state, &pipeline.stages[need.stage as usize]);
        let Some((job, role)) = job.and_then(|job| state.job(job)).zip(need.role) else { continue };
        first.get_or_insert(job.id);
        if role == InputRole::Adapter {
            merged = Some(job.id);
        }
        let name = pipeline.spec.stages[need.stage as usize].result_name();
        inputs.extend(result_of(job).filter_map(|file| match role {
            InputRole::Reward => RewardModelName(&name).input(file),
            _ => Some(Input { role, file: file.clone() }),
        }));
    }
    match &stage.work {
        StageWork::Job { spec } => {
            let mut spec = JobSpec { user: pipeline.spec.user.clone(), ..(**spec).clone() };
            if let Work::Merge(MergeSpec { adapter_of }) = &mut spec.work {
                *adapter_of = adapter_of.or(merged);
            }
            if let Work::Eval(eval) = spec.work {
                let eval = EvalSpec { result_of: merged.or(first), ..eval };
                let (eval, model) = state.as_trained(eval, spec.model);
                (spec.work, spec.model) = (Work::Eval(eval), model);
                spec.estimates = fleetune_estimate::estimate_work(&spec.work, &spec.model);
            }
            spec.inputs.extend(inputs);
            match known_job(state, &spec) {
                Some(job) => StageStart::Reuse { stage: Stage::Job { job, reused: true } },
                None => StageStart::Job { spec: Box::new(spec) },
            }
        }
        StageWork::Sweep { spec } => {
            let mut spec = SweepSpec { user: pipeline.spec.user.clone(), ..(**spec).clone() };
            for one in &mut spec.inputs {
                one.files.extend(inputs.iter().cloned());
            }
            match known_sweep(state, &spec) {
                Some(sweep) => StageStart::Reuse { stage: Stage::Sweep { sweep, reused: true } },
                None => StageStart::Sweep { spec: Box::new(spec) },
            }
        }
    }
}

/// Returns the files of a job's result.
fn result_of(job: &Job) -> impl Iterator<Item = &ArtifactFile> {
    let artifact = match &job.phase {
        Phase::Succeeded { artifact, .. } => Some(artifact),
        _ => None,
    };
    artifact.into_iter().flat_map(|artifact| &artifact.files)
}

/// Returns a recipe without the keys that do not change its result.
fn normalized(recipe: &RecipeFile) -> RecipeFile {
    RecipeFile { name: None, priority: None, ..recipe.clone() }
}

/// Returns a job of the same user with the same work and inputs, whose complete result is stored.
fn known_job(state: &State, spec: &JobSpec) -> Option<JobId> {
    let is_same = |job: &&Job| {
        job.stop.is_none()
            && job.spec.user == spec.user
            && job.spec.common().inputs == spec.inputs
            && match (&job.spec.to_work(), &spec.work) {
                (Work::Train { recipe: a }, Work::Train { recipe: b }) => {
                    normalized(a.file()) == normalized(b.file())
                }
                // The inputs say what is evaluated.
                (Work::Eval(a), Work::Eval(b)) => EvalSpec { result_of: b.result_of, ..*a } == *b,
                (a, b) => a == b,
            }
    };
    // The oldest stays the same when further equal jobs end, so later stages are reused too.
    let jobs = state.results().into_iter();
    jobs.filter_map(|id| state.job(id)).find(is_same).map(|job| job.id)
}

/// Returns a sweep of the same user with the same recipe and inputs that has ended, and whose best
/// result is stored.
fn known_sweep(state: &State, spec: &SweepSpec) -> Option<String> {
    let was_stopped =
        |id: Option<JobId>| id.and_then(|id| state.job(id)).is_some_and(|job| job.stop.is_some());
    let is_same = |known: &&crate::state::Sweep| {
        known.phase == SweepPhase::Ended
            && known.spec.user == spec.user
            && known.spec.inputs == spec.inputs
            && known.spec.dtype_for == spec.dtype_for
            && normalized(&known.spec.recipe) == normalized(&spec.recipe)
            && !known.trials.iter().any(|trial| was_stopped(trial.job))
            && state.best_trial(known).and_then(|job| state.job(job)).is_some_and(Job::has_result)
    };
    state.sweeps().find(is_same).map(|sweep| sweep.spec.name.clone())
}

/// Returns the view of a pipeline.
#[must_use]
pub fn view(state: &State, pipeline: &Pipeline, _now_ms: u64) -> PipelineView {
    let stages = pipeline.spec.stages.iter().zip(&pipeline.stages).map(|(spec, stage)| {
        let (mut phase, job, message) = outcome(state, stage);
        // A later removal of its result does not undo the success of a stage.
        if let Stage::Job { reused, .. } | Stage::Sweep { reused, .. } = stage
            && pipeline.phase == PipelinePhase::Succeeded
        {
            phase = if *reused { StagePhase::Reused } else { StagePhase::Succeeded };
        }
        let needs = spec.needs.iter().map(|need| &pipeline.spec.stages[need.stage as usize].name);
        StageView {
            name: spec.name.clone(),
            needs: needs.cloned().collect(),
            phase,
            job,
            sweep: match stage {
                Stage::Sweep { sweep, .. } => Some(sweep.clone()),
                _ => None,
            },
            message,
        }
    });
    PipelineView {
        name: pipeline.spec.name.clone(),
        user: pipeline.spec.user.clone(),
        phase: pipeline.phase,
        submitted_ms: pipeline.submitted_ms,
        ended_ms: pipeline.ended_ms,
        stages: stages.collect(),
    }
}
