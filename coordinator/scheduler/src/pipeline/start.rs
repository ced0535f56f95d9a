//! Decisions of the leader about pipelines, and views of them.

use std::collections::BTreeMap;

use fleetune_shared::internal::vision::{HasVision, Vision};
use fleetune_shared::internal::{
    Ending, HasKeys, HasKind, InputKind, JobInputs, RecipeKeys, cut_short_message,
    pack_beside_generated_rows, recipe_of_stage, recipe_of_sweep, weights_among,
};
use fleetune_shared::{
    Artifact, ArtifactFile, DataFiles, EvalSpec, FileName, Input, InputRole, InputSlot, JobId,
    JobSpec, MergeSpec, ModelSpec, PipelinePhase, PipelineSpec, PipelineView, RewardModelName,
    StageNeed, StagePhase, StageSpec, StageView, StageWork, SweepInputs, SweepPhase, SweepSpec,
    Work,
};

use crate::same_result::{changed_keys, keys_of_result};
use crate::state::jobs::ending::HasEnding;
use crate::state::{Command, Job, Phase, Pipeline, Stage, StageStart, State, Sweep};
use crate::sweep::control::losses;
use crate::sweep::display_values;

/// Returns the commands that begin stages and end pipelines.
#[must_use]
pub fn decide(state: &State, now_ms: u64) -> Vec<Command> {
    state.running_pipelines().flat_map(|pipeline| decide_one(state, pipeline, now_ms)).collect()
}

fn decide_one(state: &State, pipeline: &Pipeline, now_ms: u64) -> Vec<Command> {
    let name = || pipeline.spec.name.clone();
    let phases: Vec<StagePhase> =
        pipeline.stages.iter().map(|stage| outcome(state, stage).0).collect();
    if state.is_stopping_pipeline(&pipeline.spec.name) {
        if phases.contains(&StagePhase::Running) {
            return Vec::new();
        }
        // If each stage has begun and has kept its work, the pipeline ends as usual.
        if pipeline.stages.iter().any(|stage| is_left_undone(state, stage)) {
            let phase = PipelinePhase::Cancelled;
            return vec![Command::EndPipeline { pipeline: name(), phase, now_ms }];
        }
    }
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
            None if needs().all(has_succeeded) => {
                start(state, &pipeline.spec, &pipeline.stages, index)
            }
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

/// Returns whether a stage of a stopped pipeline never began, or was cancelled.
fn is_left_undone(state: &State, stage: &Stage) -> bool {
    match stage {
        Stage::Waiting => true,
        Stage::Skipped { .. } => false,
        Stage::Job { job, .. } => state.job(*job).is_some_and(|it| it.phase == Phase::Cancelled),
        Stage::Sweep { sweep, .. } => {
            state.sweep(sweep).is_some_and(|it| it.phase == SweepPhase::Cancelled)
        }
    }
}

/// Returns the phase of a stage, its job, and the reason for a failure.
fn outcome(state: &State, stage: &Stage) -> (StagePhase, Option<JobId>, Option<String>) {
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
                None if !recipe_of_sweep(&found.spec).averaged_seeds().is_empty() => {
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

/// Returns how each stage of a new pipeline would begin; `None` if it needs a result that does not
/// exist yet.
pub(crate) fn planned_starts(
    state: &State,
    pipeline: &PipelineSpec,
) -> impl Iterator<Item = Option<StageStart>> {
    let mut stages = Vec::new();
    (0..pipeline.stages.len()).map(move |index| {
        let has_inputs = pipeline.stages[index].needs.iter().all(|need| {
            stages
                .get(need.stage as usize)
                .is_some_and(|it| need.role.is_none() || *it != Stage::Waiting)
        });
        let planned = has_inputs.then(|| start(state, pipeline, &stages, index));
        stages.push(match &planned {
            Some(StageStart::Reuse { stage }) => stage.clone(),
            _ => Stage::Waiting,
        });
        planned
    })
}

/// Returns the beginning of a stage whose needs have succeeded.
fn start(state: &State, pipeline: &PipelineSpec, stages: &[Stage], index: usize) -> StageStart {
    let stage = &pipeline.stages[index];
    let (mut inputs, mut merged, mut first) = (Vec::new(), None, None);
    let mut generators = Vec::new();
    for need in &stage.needs {
        let begun = &stages[need.stage as usize];
        let job = match (begun, evaluated_trial(stage, *need)) {
            (Stage::Sweep { sweep, .. }, Some(values))
                if sweeps_these_keys(state, sweep, values) =>
            {
                match complete_trial(state, sweep, values) {
                    None => {
                        return StageStart::Skip { message: "its trial is not complete".into() };
                    }
                    job => job,
                }
            }
            _ => outcome(state, begun).1,
        };
        let Some((job, role)) = job.and_then(|job| state.job(job)).zip(need.role) else { continue };
        let source = &pipeline.stages[need.stage as usize];
        if role == InputRole::Data
            && recipe_of_stage(source).is_some_and(|it| it.kind().makes_rows())
        {
            let generator = job.spec.to_spec();
            for slot in stage.slots_with_rows_of(source) {
                inputs.extend(result_of(job).filter_map(|file| as_data(file, &slot, need.stage)));
                inputs.extend(image_packs(&generator.inputs, &slot, need.stage));
            }
            generators.push(generator);
            continue;
        }
        first.get_or_insert(job.id);
        if role == InputRole::Adapter {
            merged = Some(job.id);
        }
        let name = source.result_name();
        inputs.extend(match role {
            InputRole::Reward => RewardModelName(&name).inputs(&Vec::from_iter(result_of(job))),
            _ => result_of(job).map(|file| Input { role, file: file.clone() }).collect(),
        });
    }
    match &stage.work {
        StageWork::Job { spec } => {
            let mut spec = JobSpec { user: pipeline.user.clone(), ..(**spec).clone() };
            if let Work::Merge(MergeSpec { adapter_of }) = &mut spec.work {
                *adapter_of = adapter_of.or(merged);
            }
            if let Work::Eval(eval) = spec.work {
                spec.work = Work::Eval(EvalSpec { result_of: merged.or(first), ..eval });
            }
            // Their estimates depend on the job that they now name, such as on its tower.
            let mut is_changed = matches!(spec.work, Work::Eval(_) | Work::Merge(_));
            if let Work::Train { recipe } = &mut spec.work
                && recipe.vision().is_none()
                && let Some(vision) = tower_of(&generators, &spec.model)
            {
                **recipe = (**recipe).clone().with_vision(Some(vision));
                is_changed = true;
            }
            if is_changed {
                spec = match state.with_defaults(spec) {
                    Ok(spec) => spec,
                    Err(error) => return StageStart::Skip { message: error.to_string() },
                };
            }
            spec.inputs.extend(inputs);
            match known_job(state, &spec) {
                Some(job) => StageStart::Reuse { stage: Stage::Job { job, reused: true } },
                None => StageStart::Job { spec: Box::new(spec) },
            }
        }
        StageWork::Sweep { spec } => {
            let mut spec = SweepSpec { user: pipeline.user.clone(), ..(**spec).clone() };
            for one in &mut spec.inputs {
                one.files.extend(inputs.iter().cloned());
            }
            let (keys, sets) = (recipe_of_sweep(&spec), spec.inputs.iter());
            let visions = Vec::from_iter(sets.map(|one| tower_of(&generators, &one.model)));
            if keys.vision.is_none() && visions.iter().any(Option::is_some) {
                spec = match keys.with_visions(visions).to_released() {
                    Ok(recipe) => SweepSpec { recipe, ..spec },
                    Err(error) => return StageStart::Skip { message: error.to_string() },
                };
            }
            match known_sweep(state, &spec) {
                Some(sweep) => StageStart::Reuse { stage: Stage::Sweep { sweep, reused: true } },
                None => StageStart::Sweep { spec: Box::new(spec) },
            }
        }
    }
}

/// Returns the values of the trial that a stage evaluates in place of the best one, if `need` gives it
/// the evaluated weights.
fn evaluated_trial(stage: &StageSpec, need: StageNeed) -> Option<&BTreeMap<String, String>> {
    let StageWork::Job { spec } = &stage.work else { return None };
    let is_evaluated = matches!(spec.work, Work::Eval(_))
        && weights_among(&stage.needs, |it, role| it.role == Some(role)) == Some(&need);
    (is_evaluated && !spec.sweep_keys.is_empty()).then_some(&spec.sweep_keys)
}

/// Returns whether `values` can name a trial. A client may also label a stage with keys of its own.
fn sweeps_these_keys(state: &State, sweep: &str, values: &BTreeMap<String, String>) -> bool {
    let mut trials = state.sweep(sweep).into_iter().flat_map(|it| &it.trials);
    trials.any(|trial| trial.values.keys().eq(values.keys()))
}

/// Returns the job of a sweep's trial with these values, if its complete result is stored.
fn complete_trial(state: &State, sweep: &str, values: &BTreeMap<String, String>) -> Option<JobId> {
    let mut trials = state.sweep(sweep)?.trials.iter();
    let job = state.job(trials.find(|trial| display_values(&trial.values) == *values)?.job?)?;
    (job.ending() == Some(Ending::Complete) && job.has_result()).then_some(job.id)
}

/// Returns the tower of a job that generated rows with images, if it suits `model`. A stage that was
/// submitted without a check has not seen such rows.
fn tower_of(generators: &[JobSpec], model: &ModelSpec) -> Option<Vision> {
    let is_alike = |job: &&JobSpec| {
        job.model.features.wrapper == model.features.wrapper
            && job.model.hidden_size == model.hidden_size
    };
    let mut alike = generators.iter().filter(is_alike);
    alike.find_map(|job| job.recipe()?.keys().vision.as_deref().cloned())
}

/// Returns a file of the stage with this index as an input in `slot`, if it has rows.
fn as_data(file: &ArtifactFile, slot: &InputSlot, stage: u32) -> Option<Input> {
    in_slot(file, file.name.as_str(), slot, stage).filter(|input| input.file.name.is_rows())
}

/// Returns the packs among the `inputs` of the stage with this index, beside its rows in `slot`.
fn image_packs(inputs: &[Input], slot: &InputSlot, stage: u32) -> Vec<Input> {
    let packs = JobInputs(inputs).of_kind(InputKind::ImagePack).map(|it| &it.file);
    let named = BTreeMap::from_iter(packs.map(|it| (pack_beside_generated_rows(it.blob), it)));
    named.iter().filter_map(|(name, file)| in_slot(file, name, slot, stage)).collect()
}

fn in_slot(file: &ArtifactFile, name: &str, slot: &InputSlot, stage: u32) -> Option<Input> {
    let set = (*slot != InputSlot::HeldOut).then(|| slot.set());
    let name = FileName::try_from(DataFiles::name_of(set, stage as usize, name)).ok()?;
    Some(Input { role: InputRole::Data, file: ArtifactFile { name, ..file.clone() } })
}

/// Returns the files that a later stage gets of a job's result.
fn result_of(job: &Job) -> impl Iterator<Item = &ArtifactFile> {
    let artifact = match &job.phase {
        Phase::Succeeded { artifact, .. } => Some(artifact),
        _ => None,
    };
    artifact.into_iter().flat_map(Artifact::files_for_jobs)
}

/// Returns a job of the same user with the same work and inputs, whose complete result is stored.
fn known_job(state: &State, spec: &JobSpec) -> Option<JobId> {
    let is_same = |job: &&Job| {
        job.ending() == Some(Ending::Complete)
            && job.spec.user == spec.user
            && JobInputs(job.spec.inputs()).files().eq(JobInputs(&spec.inputs).files())
            && match (&job.spec.to_work(), &spec.work) {
                (Work::Train { recipe: a }, Work::Train { recipe: b }) => {
                    changed_keys(a, b, &spec.model).next().is_none()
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

/// Returns a sweep of the same user with the same recipe and inputs that [is reusable](is_reusable).
fn known_sweep(state: &State, spec: &SweepSpec) -> Option<String> {
    let ended = equal_sweeps(state, spec, |known| known.phase == SweepPhase::Ended);
    ended.into_iter().find(|it| is_reusable(state, it)).map(|sweep| sweep.spec.name.clone())
}

/// Returns whether a sweep has ended without a stopped trial, and its best result is stored.
fn is_reusable(state: &State, sweep: &Sweep) -> bool {
    let mut jobs = sweep.trials.iter().filter_map(|trial| state.job(trial.job?));
    sweep.phase == SweepPhase::Ended
        && !jobs.any(Job::was_stopped)
        && state.best_trial(sweep).and_then(|job| state.job(job)).is_some_and(Job::has_result)
}

/// Returns the `wanted` sweeps of the same user with the same recipe and inputs, sorted by name.
pub(crate) fn equal_sweeps<'a>(
    state: &'a State,
    spec: &SweepSpec,
    wanted: impl Fn(&Sweep) -> bool,
) -> Vec<&'a Sweep> {
    let read = |it: &SweepInputs| SweepInputs {
        files: JobInputs(&it.files).files().cloned().collect(),
        ..it.clone()
    };
    // `sweep concurrency` changes the stored recipe.
    let searched = |spec: &SweepSpec| {
        let mut recipe = recipe_of_sweep(spec);
        if let Some(section) = &mut recipe.sweep {
            section.max_concurrent = None;
        }
        recipe
    };
    let recipe = searched(spec);
    let has_same_keys = |mut known: RecipeKeys| {
        // The leader fills in this key only in an upgraded fleet, and an upgrade repeats no stage.
        if known.sweep_prune_by_loss.is_none() || recipe.sweep_prune_by_loss.is_none() {
            known.sweep_prune_by_loss = recipe.sweep_prune_by_loss;
        }
        // A key without an effect in the recipe may have one in a trial.
        !keys_of_result().any(|key| known.differs_in(&recipe, key))
    };
    let is_same = |known: &&Sweep| {
        known.spec.user == spec.user
            && wanted(known)
            && known.spec.inputs.iter().map(read).eq(spec.inputs.iter().map(read))
            && known.spec.dtype_for == spec.dtype_for
            && has_same_keys(searched(&known.spec))
    };
    state.sweeps().filter(is_same).collect()
}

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
        return (StagePhase::Failed, None, Some("its sweep was cancelled".into()));
    }
    let (phase, job, why) = match used {
        None => outcome(state, stage),
        Some(Some(job)) => outcome(state, &Stage::Job { job, reused: *reused }),
        Some(None) => (StagePhase::Failed, None, Some("its sweep had no complete trial".into())),
    };
    let mut remarks = Vec::from_iter(why.into_iter().chain(losses(state, sweep).message));
    if state.is_continued_by(name, &pipeline.spec.name) {
        remarks.push("it continues a stopped sweep, whose finished trials count".into());
    }
    if let Some(used) = used.filter(|used| *used != state.best_trial(sweep)) {
        remarks.push(match used {
            Some(_) => "its sweep found a better trial after the pipeline's end".into(),
            None => "a trial was completed after the pipeline's end".into(),
        });
        if is_reusable(state, sweep) {
            remarks.push("submit the pipeline again to use it".into());
        }
    }
    (phase, job, (!remarks.is_empty()).then(|| remarks.join("; ")))
}

/// Returns the view of a pipeline.
#[must_use]
pub fn view(state: &State, pipeline: &Pipeline, _now_ms: u64) -> PipelineView {
    let stages = pipeline.spec.stages.iter().zip(&pipeline.stages).map(|(spec, stage)| {
        let (mut phase, job, message) = shown_outcome(state, pipeline, stage);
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
