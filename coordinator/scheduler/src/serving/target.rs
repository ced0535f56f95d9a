//! Names of models in requests, and the base and adapter that each stands for.

use fleetune_shared::recipe::Quantization;
use fleetune_shared::{
    AgentName, Artifact, ArtifactKind, BlobHash, ByteSize, EvalSpec, Input, InputRole, JobId,
    JobSpec, MergeSpec, ModelSpec, Weights, Work,
};
use thiserror::Error;

use crate::state::{Job, Phase, Stage, State, Sweep};
use crate::{Liveness, view};

/// Rights of the sender of a request.
pub trait Reader {
    /// Returns the sender's name; `None` if senders are not identified.
    fn name(&self) -> Option<&str>;
    /// Returns whether the sender may read a job and its files.
    fn may_read(&self, job: &Job) -> bool;
}

/// Model that a server loads. Requests share a server if their bases are equal.
#[derive(Clone, Debug, PartialEq)]
pub struct Base {
    /// Files, sorted by name.
    pub inputs: Vec<Input>,
    /// Configuration.
    pub model: ModelSpec,
    /// Storage, if training quantised the base.
    pub quantization: Option<Quantization>,
}

/// Meaning of a model's name.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    /// Job that the name refers to.
    pub job: JobId,
    /// Model to load.
    pub base: Base,
    /// Adapter to apply to it.
    pub adapter: Option<Artifact>,
}

/// Reason why a name stands for no model.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NameError {
    /// The name is malformed, or its job or sweep does not exist or is private.
    #[error(
        "no model of yours has this name, expected job:NUMBER, job:NUMBER@best, job:NUMBER@latest, job:last, sweep:NAME or base:NUMBER; GET /v1/models lists them"
    )]
    Unknown,
    /// The job has no stored adapter or model.
    #[error("job {0} has no model to answer with: {1}")]
    NoResult(JobId, String),
    /// No trial of the sweep is complete.
    #[error("the sweep has no complete trial with a result yet")]
    NoBestTrial,
}

impl Base {
    /// Returns the base of a server; `None` for other jobs.
    pub(super) fn of_server(spec: &JobSpec) -> Option<Self> {
        let quantization = spec.server()?.quantization;
        Some(Self { inputs: spec.inputs.clone(), model: spec.model.clone(), quantization })
    }

    /// Returns whether a job is a server of this base.
    #[must_use]
    pub fn is_served_by(&self, spec: &JobSpec) -> bool {
        spec.server().is_some_and(|server| server.quantization == self.quantization)
            && spec.inputs == self.inputs
            && spec.model == self.model
    }

    /// Returns a base that is stored as the training which led to the job `result_of` stored it.
    fn new(state: &State, inputs: &[Input], model: ModelSpec, result_of: Option<JobId>) -> Self {
        let (eval, model) = state.as_trained(EvalSpec { result_of, ..EvalSpec::default() }, model);
        let mut inputs = inputs.to_vec();
        inputs.retain(|input| input.role == InputRole::Model);
        inputs.sort_by(|a, b| a.file.name.cmp(&b.file.name));
        Self { inputs, model, quantization: eval.quantization.filter(|how| how.quantizes()) }
    }

    /// Returns the model that a job started from.
    fn of_job(state: &State, job: &Job) -> Self {
        let trained = match &job.spec.common().work {
            Work::Merge(MergeSpec { adapter_of }) => *adapter_of,
            _ => Some(job.id),
        };
        Self::new(state, &job.spec.common().inputs, job.spec.common().model.clone(), trained)
    }
}

impl Target {
    /// Returns an upper bound of the adapter's memory in a server: its files in f32, if they are
    /// in bf16.
    #[must_use]
    pub fn adapter_bytes(&self) -> ByteSize {
        ByteSize(self.adapter.as_ref().map_or(0, |adapter| adapter.bytes().0.saturating_mul(2)))
    }
}

/// Returns what `job:12`, `job:12@best`, `job:12@latest`, `job:last`, `sweep:NAME` or `base:12`
/// stands for. `job:12` is the result, or else the latest weights of the checkpoint.
///
/// # Errors
/// [`NameError::Unknown`] for all that the reader may not read, whether it exists or not.
pub fn resolve(state: &State, reader: &dyn Reader, name: &str) -> Result<Target, NameError> {
    let job = |which: &str| {
        let job = match which {
            "last" => last_job(state, reader),
            _ if which.starts_with('+') => None,
            _ => which.parse().ok().and_then(|id| state.job(JobId(id))),
        };
        job.filter(|job| reader.may_read(job)).ok_or(NameError::Unknown)
    };
    match name.split_once(':') {
        Some(("job", which)) => match which.split_once('@') {
            None => weights_of(state, job(which)?, None),
            Some((which, "best")) => weights_of(state, job(which)?, Some(Weights::Best)),
            Some((which, "latest")) => weights_of(state, job(which)?, Some(Weights::Latest)),
            Some(_) => Err(NameError::Unknown),
        },
        Some(("base", which)) => {
            let job = job(which)?;
            require_model(job)?;
            Ok(Target { job: job.id, base: Base::of_job(state, job), adapter: None })
        }
        Some(("sweep", name)) => {
            let sweep = state.sweep(name).ok_or(NameError::Unknown)?;
            weights_of(state, best_job(state, reader, sweep)?, None)
        }
        _ => Err(NameError::Unknown),
    }
}

/// Returns the names of the sweeps' best trials and of the results that the reader may use, each
/// with its job. Results come newest first.
pub fn names<'a>(
    state: &'a State,
    reader: &'a dyn Reader,
) -> impl Iterator<Item = (String, &'a Job)> {
    let sweeps = state.sweeps().filter_map(|sweep| {
        Some((format!("sweep:{}", sweep.spec.name), best_job(state, reader, sweep).ok()?))
    });
    let results = state.results().into_iter().rev().filter_map(|id| state.job(id));
    let jobs = results.map(|job| (format!("job:{}", job.id), job));
    let is_usable = |job: &Job| job.has_result() && makes_model(job) && reader.may_read(job);
    sweeps.chain(jobs).filter(move |(_, job)| is_usable(job))
}

/// Returns whether a blob belongs to an adapter whose base an agent serves.
#[must_use]
pub fn is_adapter_served_by(state: &State, agent: &AgentName, blob: BlobHash) -> bool {
    let servers: Vec<_> = state.jobs_on(agent).filter(|job| job.spec.server().is_some()).collect();
    let is_served = |job: &Job| {
        let is_part = |adapter: Artifact| {
            adapter.kind == ArtifactKind::Adapter && adapter.files.iter().any(|it| it.blob == blob)
        };
        let choices = [None, Some(Weights::Best), Some(Weights::Latest)];
        job.files().any(|file| file.blob == blob)
            && choices.into_iter().filter_map(|choice| weights(state, job, choice)).any(is_part)
            && servers
                .iter()
                .any(|server| Base::of_job(state, job).is_served_by(server.spec.common()))
    };
    !servers.is_empty() && state.jobs().rev().any(is_served)
}

pub(crate) fn makes_model(job: &Job) -> bool {
    matches!(job.spec.common().work, Work::Train { .. } | Work::Merge(_))
}

fn require_model(job: &Job) -> Result<(), NameError> {
    let why = match job.files_removed_ms {
        _ if !makes_model(job) => format!("its kind is {}", job.spec.common().work.kind()),
        Some(_) => "its files were removed".into(),
        None => return Ok(()),
    };
    Err(NameError::NoResult(job.id, why))
}

/// Returns the weights of a job that [`JobView::weights`](fleetune_shared::view::JobView::weights)
/// returns to clients.
pub(crate) fn weights(state: &State, job: &Job, choice: Option<Weights>) -> Option<Artifact> {
    let weights = match (&job.phase, choice) {
        (Phase::Succeeded { artifact, .. }, None) => return Some(artifact.clone()),
        (Phase::Succeeded { .. }, _) => view::job(state, &Liveness::default(), job).weights(choice),
        // The view of a waiting job would sort the queue.
        _ => job.checkpoint_weights(choice.unwrap_or(Weights::Latest)),
    };
    weights.map(Artifact::without_report)
}

fn weights_of(state: &State, job: &Job, choice: Option<Weights>) -> Result<Target, NameError> {
    require_model(job)?;
    let artifact = weights(state, job, choice).ok_or_else(|| {
        let (id, phase) = (job.id, job.phase.as_str());
        let why = match job.stored_checkpoint() {
            Some(_) => {
                format!("its checkpoint has no {} weights", choice.unwrap_or(Weights::Latest))
            }
            None if job.has_result() => format!("it has only its result, job:{id}"),
            None => format!("its phase is {phase}, and it has no checkpoint"),
        };
        NameError::NoResult(id, why)
    })?;
    if artifact.kind == ArtifactKind::Adapter {
        return Ok(Target { job: job.id, base: Base::of_job(state, job), adapter: Some(artifact) });
    }
    let base =
        Base::new(state, &artifact.as_inputs(&[]), job.spec.common().model.clone(), Some(job.id));
    // The weights of a result are dense, also if those of its base were not.
    let base = Base { model: ModelSpec { stored: None, ..base.model }, ..base };
    Ok(Target { job: job.id, base, adapter: None })
}

/// Returns the best trial. Whoever cannot read all trials does not learn which one that is.
pub(crate) fn best_job<'a>(
    state: &'a State,
    reader: &dyn Reader,
    sweep: &Sweep,
) -> Result<&'a Job, NameError> {
    let mut jobs = sweep.trials.iter().filter_map(|trial| state.job(trial.job?)).peekable();
    let is_own = reader.name().is_none_or(|name| name == sweep.spec.user);
    if !(is_own || jobs.peek().is_some()) || !jobs.all(|job| reader.may_read(job)) {
        return Err(NameError::Unknown);
    }
    state.best_trial(sweep).and_then(|id| state.job(id)).ok_or(NameError::NoBestTrial)
}

/// Returns the newest training or merge of the reader's last submission. An earlier sweep or
/// pipeline may have created jobs since.
pub(crate) fn last_job<'a>(state: &'a State, reader: &dyn Reader) -> Option<&'a Job> {
    let parent_ms = |job: &Job| {
        let has_job = |stage: &Stage| match stage {
            Stage::Job { job: id, reused: false } => *id == job.id,
            Stage::Sweep { sweep, reused: false } => job.spec.sweep.as_ref() == Some(sweep),
            _ => false,
        };
        let pipeline = state.pipelines().find(|pipeline| pipeline.stages.iter().any(has_job));
        let sweep = || Some(state.sweep(job.spec.sweep.as_ref()?)?.submitted_ms);
        pipeline.map(|pipeline| pipeline.submitted_ms).or_else(sweep)
    };
    let mut last: Option<(u64, &Job)> = None;
    for job in state.newest_jobs_of(reader.name()).filter(|job| makes_model(job)) {
        // No job was requested after its creation.
        if last.is_some_and(|(last_ms, _)| job.submitted_ms <= last_ms) {
            break;
        }
        let requested_ms = parent_ms(job).unwrap_or(job.submitted_ms);
        if last.is_none_or(|(last_ms, _)| requested_ms > last_ms) {
            last = Some((requested_ms, job));
        }
    }
    last.map(|(_, job)| job)
}
