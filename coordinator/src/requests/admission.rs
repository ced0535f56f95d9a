//! The command for a submission, after the checks of its caller and those of the scheduler.

use std::collections::BTreeSet;

use fleetune_estimate::HostMemory;
use fleetune_estimate::run_plan::host_of_job;
use fleetune_scheduler::admit::part::jobs_to_run;
use fleetune_scheduler::admit::pipeline::duplicate_warning;
use fleetune_scheduler::admit::{self, Admitted, Part};
use fleetune_scheduler::serving::judges::judge_warning;
use fleetune_scheduler::serving::model::ServedModel;
use fleetune_scheduler::state::host_links::programs_note;
use fleetune_scheduler::state::queue::int8::int8_notes_of_job;
use fleetune_scheduler::state::queue::streamed::streaming_note;
use fleetune_scheduler::state::workers::shown_phase;
use fleetune_scheduler::state::{Command, Job, Phase, Refusal, State};
use fleetune_shared::Recipe;
use fleetune_shared::ending::Ending;
use fleetune_shared::inputs::InputKind;
use fleetune_shared::pipeline::recipe_of_stage;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::trial_tests::TrialTests;
use fleetune_shared::{
    AnnotatedSubmission, Annotation, Artifact, ArtifactFile, Device, Input, JobId, JobSpec,
    MergeSpec, PipelineSpec, RequestId, Role, SavedKind, SavedPath, StageSpec, StageWork,
    Submission, SweepSpec, Work,
};

use super::caller::Caller;
use super::secrets;
use crate::error::Error;

/// Submission that has passed all checks that read no file.
pub(super) struct Valid {
    pub(super) command: Command,
    /// Trials and stages; none for a command that has its jobs.
    pub(super) parts: Vec<Part>,
    pub(super) annotations: Vec<Annotation>,
}

impl Valid {
    pub(super) fn new(
        state: &State,
        caller: &Caller,
        request: RequestId,
        (annotated, trial_tests): (AnnotatedSubmission, &[TrialTests]),
        now_ms: u64,
    ) -> Result<Self, Error> {
        let AnnotatedSubmission { submission, mut annotations } = annotated;
        check_annotations(&submission, &annotations)?;
        let job = |spec: JobSpec, earlier: Option<JobId>| {
            let spec = JobSpec { user: owner_of(caller, spec.user)?, ..spec };
            let spec = secrets::restored_job(spec, earlier.and_then(|id| state.job(id)))?;
            secrets::require_own(spec.recipe().map(Recipe::keys))?;
            require_named(state, caller, &spec)?;
            Ok::<_, Error>(admit::job(state, spec)?)
        };
        let (command, parts) = match submission {
            Submission::Jobs(specs) => {
                let mut retried = caller.retried_jobs()?.into_iter();
                let specs = specs.into_iter().map(|spec| job(spec, retried.next()));
                let specs = specs.collect::<Result<_, _>>()?;
                (Command::Submit { request, specs, now_ms }, Vec::new())
            }
            Submission::Resume { from, spec, priority } => {
                caller.require_read(state, from, "resume it")?;
                let earlier = state.job(from).ok_or(Refusal::UnknownJob(from))?;
                let spec = Box::new(match spec {
                    Some(spec) if spec.recipe().is_some() => job(*spec, Some(from))?,
                    Some(_) => {
                        return Err(Error::Invalid(format!(
                            "only a training can resume job {from}"
                        )));
                    }
                    None => continued(state, caller, earlier, priority)?,
                });
                check_same_parts(earlier, &spec)?;
                if annotations.is_empty() {
                    annotations.push(earlier.annotation.clone());
                }
                let (checkpoint, from) = (checkpoint_to_resume(earlier)?, Some(from));
                (Command::Resume { request, spec, checkpoint, from, now_ms }, Vec::new())
            }
            Submission::ResumeSaved { path, spec } => {
                let checkpoint = saved_to_resume(state, caller, &path, &spec)?;
                let (spec, from) = (Box::new(job(*spec, Some(path.job))?), Some(path.job));
                (Command::Resume { request, spec, checkpoint, from, now_ms }, Vec::new())
            }
            Submission::Sweep(spec) => {
                let spec = SweepSpec { user: owner_of(caller, spec.user)?, ..*spec };
                secrets::require_own(Some(&spec.recipe))?;
                let Admitted { spec, parts, .. } = admit::sweep(state, spec)?;
                state.require_sweep_priority(&spec)?;
                (Command::StartSweep { request, spec: Box::new(spec), now_ms }, parts)
            }
            Submission::Pipeline(spec) => {
                let spec = PipelineSpec { user: owner_of(caller, spec.user)?, ..*spec };
                for stage in &spec.stages {
                    secrets::require_own(recipe_of_stage(stage).as_ref())?;
                    if let StageWork::Job { spec } = &stage.work {
                        require_named(state, caller, spec)?;
                    }
                }
                let Admitted { spec, parts, .. } = admit::pipeline(state, spec, trial_tests)?;
                state.require_pipeline_priority(&spec)?;
                (Command::StartPipeline { request, spec: Box::new(spec), now_ms }, parts)
            }
        };
        let valid = Self { command, parts, annotations };
        valid.require_judges(state, caller)?;
        Ok(valid)
    }

    fn all_jobs(&self) -> impl Iterator<Item = &JobSpec> {
        self.jobs().iter().chain(self.parts.iter().flat_map(|part| &part.jobs))
    }

    /// Returns whether one of its recipes names a judge.
    pub(super) fn has_judges(&self) -> bool {
        self.all_jobs().any(|spec| spec.has_judge())
    }

    /// Returns an error unless those judges exist, and their users may ask them.
    pub(super) fn require_judges(&self, state: &State, caller: &Caller) -> Result<(), Error> {
        self.all_jobs().try_for_each(|spec| {
            let owner = match &self.command {
                Command::StartSweep { spec, .. } => &spec.user,
                Command::StartPipeline { spec, .. } => &spec.user,
                _ => &spec.user,
            };
            require_judges(state, caller, owner, spec)
        })
    }

    /// Returns the jobs that the command itself queues.
    pub(super) fn jobs(&self) -> &[JobSpec] {
        match &self.command {
            Command::Submit { specs, .. } => specs,
            Command::Resume { spec, .. } => std::slice::from_ref(spec),
            _ => &[],
        }
    }

    /// Returns the warnings about jobs and trials that may leave no GPU to their judge.
    pub(super) fn judge_warnings(&self, state: &State) -> BTreeSet<String> {
        let sweep_of = |index: usize| match &self.command {
            Command::StartSweep { spec, .. } => Some(&**spec),
            Command::StartPipeline { spec, .. } => match &spec.stages[index].work {
                StageWork::Sweep { spec } => Some(&**spec),
                StageWork::Job { .. } | StageWork::Register { .. } => None,
            },
            _ => None,
        };
        let parts = self.parts.iter().enumerate();
        let of_parts =
            parts.filter_map(|(at, part)| judge_warning(state, &part.jobs, sweep_of(at)));
        of_parts.chain(judge_warning(state, self.jobs(), None)).collect()
    }

    /// Returns the most host memory that one of its jobs locks by offloading. The fleet may have
    /// switched that on by itself, so the client cannot know it.
    pub(super) fn offloading_warning(&self) -> Option<String> {
        let locked = self.jobs().iter().chain(jobs_to_run(&self.parts)).filter_map(|spec| {
            let offloads = spec.recipe()?.offloads(Device::Cuda);
            host_of_job(spec, Device::Cuda).filter(|_| offloads)
        });
        let most = locked.max_by_key(HostMemory::locked)?;
        Some(format!("on a GPU, training uses `activation_offloading` and locks up to {most}"))
    }

    /// Says if it is a pipeline that runs already.
    pub(super) fn duplicate_warning(&self, state: &State) -> Option<String> {
        let Command::StartPipeline { spec, .. } = &self.command else { return None };
        duplicate_warning(state, spec)
    }

    /// Says if the last of its jobs would wait for other programs to free host memory.
    pub(super) fn programs_warning(&self, state: &State) -> Option<String> {
        programs_note(state, self.jobs().iter().chain(jobs_to_run(&self.parts)).last()?)
    }

    /// Says what `layer_offloading` does on the smallest GPU that needs it for one of the jobs, or that it
    /// has no effect.
    pub(super) fn streaming_warning(&self, state: &State) -> Option<String> {
        let jobs = self.jobs().iter().chain(jobs_to_run(&self.parts));
        let runs = jobs.filter_map(|spec| Some((spec, spec.recipe()?)));
        let (spec, recipe) =
            runs.filter(|(_, it)| it.keys().layer_offloading == Some(true)).last()?;
        let device = state.default_device(&recipe.requirements);
        let unused = recipe.unused_streaming_note(&spec.model, device);
        unused.or_else(|| Some(format!("layer_offloading: {}", streaming_note(state, spec)?)))
    }

    /// Says where `int8_matmul` has no effect for one of its jobs.
    pub(super) fn int8_warnings(&self, state: &State) -> BTreeSet<String> {
        let jobs = self.jobs().iter().chain(jobs_to_run(&self.parts));
        // Most trials of a sweep have the same memory, requirements and obstacle.
        let mut seen = BTreeSet::new();
        let mut is_new = |spec: &JobSpec| {
            spec.recipe().filter(|it| it.asks_for_int8()).is_some_and(|recipe| {
                let obstacle = recipe.int8_obstacle(&spec.model, Device::Cuda, None);
                let need = spec.vram_bytes_needed(Device::Cuda);
                seen.insert((need, recipe.requirements.clone(), obstacle.map(|it| it as u8)))
            })
        };
        jobs.filter(|it| is_new(it)).flat_map(|spec| int8_notes_of_job(state, spec)).collect()
    }

    /// Returns the job that is resumed, and its checkpoint.
    pub(super) fn resumed(&self) -> Option<(JobId, &Artifact)> {
        let Command::Resume { from, checkpoint, .. } = &self.command else { return None };
        Some(((*from)?, checkpoint))
    }

    /// Returns the files that must be stored.
    pub(super) fn files(&self) -> Vec<ArtifactFile> {
        let file = |input: &Input| input.file.clone();
        match &self.command {
            Command::StartSweep { spec, .. } => {
                spec.inputs.iter().flat_map(|inputs| &inputs.files).map(file).collect()
            }
            Command::StartPipeline { spec, .. } => {
                spec.stages.iter().flat_map(StageSpec::files).cloned().collect()
            }
            _ => {
                let inputs = self.jobs().iter().flat_map(|spec| &spec.inputs).map(file);
                inputs.chain(self.resumed().into_iter().flat_map(|it| it.1.files.clone())).collect()
            }
        }
    }
}

fn check_annotations(submission: &Submission, annotations: &[Annotation]) -> Result<(), Error> {
    let count = annotations.len();
    if count > 1 && !matches!(submission, Submission::Jobs(specs) if specs.len() == count) {
        let why = format!("{count} annotations, expected one for all jobs or one for each");
        return Err(Error::Invalid(why));
    }
    annotations
        .iter()
        .try_for_each(Annotation::check)
        .map_err(|why| Error::Invalid(why.to_string()))
}

/// Checks that `spec` gives the same rows as the job that it resumes, if either is a generation
/// with `use_idle_gpus`. No trainer gets the checkpoint of such a job, so none compares the inputs.
fn check_same_parts(earlier: &Job, spec: &JobSpec) -> Result<(), Error> {
    let (id, then) = (earlier.id, earlier.attempt_spec());
    let recipes = then.recipe().zip(spec.recipe());
    let Some((before, now)) =
        recipes.filter(|(a, b)| a.generates_in_parts() || b.generates_in_parts())
    else {
        return Ok(());
    };
    let refuse = |why: String| Error::Invalid(format!("job {id} cannot be resumed: {why}"));
    now.keys()
        .check_resumes(before.keys(), Some(&spec.model))
        .map_err(|it| refuse(it.to_string()))?;
    other_input(&then.inputs, &spec.inputs).map_or(Ok(()), |Input { file, .. }| {
        Err(refuse(format!("`{}` differs; name the same files, or submit a new job", file.name)))
    })
}

/// Returns the first input in which two jobs differ. As for any resumed job, Python files do not
/// count, so that a reward can be mended.
fn other_input<'a>(before: &'a [Input], now: &'a [Input]) -> Option<&'a Input> {
    use InputKind::{PythonFile, PythonPart, Record};
    let counts = |it: &&Input| !matches!(InputKind::of(it), PythonFile | PythonPart(_) | Record);
    let (mut before, mut now) = (before.iter().filter(counts), now.iter().filter(counts));
    loop {
        match (before.next(), now.next()) {
            (Some(a), Some(b)) if (a.role, a.file.blob) == (b.role, b.file.blob) => {}
            (a, b) => return b.or(a),
        }
    }
}

/// Returns the job that continues `job` to its end, for the same owner. It is not admitted again:
/// its data type stays as it was decided, whatever GPUs the fleet has now.
fn continued(
    state: &State,
    caller: &Caller,
    job: &Job,
    priority: Option<i32>,
) -> Result<JobSpec, Error> {
    caller.require_job(state, job.id, "resume it")?;
    let spec = job.attempt_spec();
    Ok(JobSpec { sweep: None, priority: priority.unwrap_or(spec.priority), ..spec })
}

/// Returns the checkpoint from which a new job continues `job`, or why there is none.
fn checkpoint_to_resume(job: &Job) -> Result<Artifact, Error> {
    let id = job.id;
    if job.spec.kind().is_scripted() {
        return Err(Error::Invalid(format!(
            "job {id} is a loop, which only a script resumes, from a checkpoint that \
             `fleetune job show {id}` lists; `init_adapter: job:{id}` trains its adapter further"
        )));
    }
    if let Some(checkpoint) = job.resumable_checkpoint() {
        return Ok(checkpoint.clone());
    }
    let why = match &job.phase {
        _ if !job.spec.kind().resumes() => format!("its kind is {}", job.spec.kind().name()),
        _ if !job.is_final() => {
            let phase = shown_phase(job).as_str();
            format!("it is still {phase}; `fleetune job stop {id}` ends it with a checkpoint")
        }
        _ if job.ending() == Some(Ending::Complete) => {
            format!("it has run to its end; `init_adapter: job:{id}` trains its adapter further")
        }
        Phase::Pruned { .. } if job.files_removed_ms.is_some() => format!(
            "it was pruned, and its files were removed by a user or by the coordinator's \
             --keep-pruned or --keep-results; `fleetune job clone {id}` starts it again"
        ),
        _ if job.files_removed_ms.is_some() => "its files were removed".into(),
        _ => format!("none was kept when it ended; `fleetune job retry {id}` starts it again"),
    };
    Err(Error::Invalid(format!("job {id} has no checkpoint to resume: {why}")))
}

/// Returns the named checkpoint from which the loop `spec` continues.
fn saved_to_resume(
    state: &State,
    caller: &Caller,
    path: &SavedPath,
    spec: &JobSpec,
) -> Result<Artifact, Error> {
    caller.require_read(state, path.job, "resume it")?;
    let job = state.job(path.job).ok_or(Refusal::UnknownJob(path.job))?;
    let saved = path.find_in(&job.saves).map_err(Error::Invalid)?;
    if path.kind != SavedKind::Weights {
        let why = format!("`{path}` has no optimizer state; only the kind `weights` has");
        return Err(Error::Invalid(why));
    }
    if !spec.kind().is_scripted() {
        return Err(Error::Invalid(format!("only a loop can resume from `{path}`")));
    }
    Ok(saved.artifact.clone())
}

/// Returns an error if a job names work of another user. It would get the lineage of a merged
/// job, and use up the budget of a sweep.
fn require_named(state: &State, caller: &Caller, spec: &JobSpec) -> Result<(), Error> {
    if let Work::Merge(MergeSpec { adapter_of: Some(id) }) = &spec.work
        && let Some(job) = state.job(*id).filter(|job| !caller.can_read(job))
    {
        caller.require_own(&job.spec.user, &format!("job {id}"), "merge its adapter")?;
    }
    match spec.sweep.as_deref().and_then(|name| state.sweep(name)) {
        Some(sweep) => {
            let what = format!("sweep `{}`", sweep.spec.name);
            caller.require_own(&sweep.spec.user, &what, "add jobs to it")
        }
        None => Ok(()),
    }
}

/// Returns an error unless `owner` may use each judge of a recipe, and its name cannot come to mean
/// other weights.
fn require_judges(
    state: &State,
    caller: &Caller,
    owner: &str,
    spec: &JobSpec,
) -> Result<(), Error> {
    for scorer in spec.all_scorers() {
        let Some(judge) = scorer.judge() else { continue };
        let refused = |why: String| Error::Invalid(format!("{}: {why}", scorer.title()));
        let model = ServedModel::find(state, &caller.for_owner(state, owner)?, &judge.model);
        let pinned = model.map_err(|why| refused(why.to_string()))?.pinned_name(&judge.model);
        if pinned != judge.model {
            return Err(refused(format!(
                "that name may point to other weights while the job runs; write {pinned} as its \
                 `model`"
            )));
        }
    }
    Ok(())
}

/// Returns the owner of a submission for `user`, which is empty for the caller. Only admins can
/// submit for another user.
pub(crate) fn owner_of(caller: &Caller, user: String) -> Result<String, Error> {
    let Some(name) = caller.user() else { return Ok(user) };
    if user.is_empty() {
        return Ok(name.to_string());
    }
    if user != name.as_str() {
        caller.require(Role::Admin, "submit jobs for another user")?;
    }
    Ok(user)
}

#[cfg(test)]
mod tests {
    use fleetune_shared::{BlobHash, ByteSize, InputRole};

    use super::*;

    #[test]
    fn a_resumed_generation_may_have_other_python_files_but_no_other_reward_model() {
        let input = |role, name: &str, content: u8| {
            let (name, blob) = (name.to_owned().try_into().unwrap(), BlobHash([content; 32]));
            Input { role, file: ArtifactFile { name, blob, bytes: ByteSize(1) } }
        };
        let inputs = |rows, python, model| {
            [
                input(InputRole::Data, "train.jsonl", rows),
                input(InputRole::Reward, "python/score.py", python),
                input(InputRole::Reward, "judge/model.safetensors", model),
            ]
        };
        let before = inputs(1, 2, 3);
        let other = |now: &[Input]| other_input(&before, now).map(|it| it.file.name.to_string());
        assert_eq!(other(&inputs(1, 9, 3)), None);
        assert_eq!(other(&inputs(9, 2, 3)).unwrap(), "train.jsonl");
        assert_eq!(other(&inputs(1, 2, 9)).unwrap(), "judge/model.safetensors");
        assert_eq!(other(&before[..2]).unwrap(), "judge/model.safetensors");
    }
}
