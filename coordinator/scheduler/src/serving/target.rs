//! Names of models in requests, and the base and adapter that each stands for.

use fleetune_shared::model_spec::packed::blocks::dequantized_model;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::registry::ModelFileSet;
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{
    AgentName, Artifact, ArtifactKind, BlobHash, ByteSize, EvalSpec, Input, InputRole, JobId,
    JobLookup, JobRef, MergeSpec, ModelSpec, RefPrecedence, SavedCheckpoint, SavedPath, Weights,
    Work,
};
use thiserror::Error;

use super::reference::{Reader, Referent, is_own, referent};
use crate::state::registry::Registry;
use crate::state::{Job, Phase, State, StoredSpec, Sweep};
use crate::{Liveness, view};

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
        "no model of yours has this name, expected job:NUMBER, job:NUMBER@best, job:NUMBER@latest, job:last, job:NAME, sweep:NAME, base:NUMBER or model:NAME@ALIAS; GET /v1/models lists them"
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
    pub(super) fn of_server(spec: &StoredSpec) -> Option<Self> {
        let quantization = spec.server()?.quantization;
        Some(Self { inputs: spec.inputs().to_vec(), model: spec.model().clone(), quantization })
    }

    /// Returns whether a job of the state is a server of this base.
    #[must_use]
    pub fn is_loaded_by(&self, spec: &StoredSpec) -> bool {
        spec.server().is_some_and(|server| server.quantization == self.quantization)
            && spec.inputs() == self.inputs
            && *spec.model() == self.model
    }

    /// Returns a base that is stored as the training which led to the job `result_of` stored it.
    fn new(state: &State, inputs: &[Input], model: ModelSpec, result_of: Option<JobId>) -> Self {
        let (eval, model) = state.as_trained(EvalSpec { result_of, ..EvalSpec::default() }, model);
        let mut inputs = inputs.to_vec();
        inputs.retain(|input| input.role == InputRole::Model);
        inputs.sort_by(|a, b| a.file.name.cmp(&b.file.name));
        Self { inputs, model, quantization: eval.quantization.filter(|how| how.quantizes()) }
    }

    /// Returns the whole model of a version, or the base of its adapter.
    pub(super) fn of_version(weights: &ModelFileSet) -> Self {
        let mut inputs = weights.inputs();
        inputs.retain(|input| input.role == InputRole::Model);
        Self { inputs, model: weights.model.clone(), quantization: weights.quantization }
    }

    /// Returns the model that a job started from.
    fn of_job(state: &State, job: &Job) -> Self {
        let trained = match job.spec.other_work() {
            Some(Work::Merge(MergeSpec { adapter_of })) => *adapter_of,
            _ => Some(job.id),
        };
        Self::new(state, job.spec.inputs(), job.spec.model().clone(), trained)
    }
}

impl Target {
    /// Returns an upper bound of the adapter's memory in a server: its files in f32, if they are
    /// in bf16.
    #[must_use]
    pub fn adapter_bytes(&self) -> ByteSize {
        adapter_bytes(self.adapter.as_ref())
    }
}

pub(super) fn adapter_bytes(adapter: Option<&Artifact>) -> ByteSize {
    ByteSize(adapter.map_or(0, |adapter| adapter.bytes().0.saturating_mul(2)))
}

/// Returns what a name such as `job:12`, `job:tone@best`, `sweep:NAME` or `base:12` stands for.
/// `job:12` is the result, or else the latest weights of the checkpoint.
///
/// # Errors
/// [`NameError::Unknown`] for all that the reader may not read, whether it exists or not.
pub fn resolve(state: &State, reader: &dyn Reader, name: &str) -> Result<Target, NameError> {
    if let Ok(path) = name.parse() {
        return saved_weights(state, reader, &path);
    }
    let base = JobRef::of_base(name);
    let (is_base, precedence) = match base {
        Some(_) => (true, RefPrecedence::Job),
        None => (false, RefPrecedence::Sweep),
    };
    let found = (base.or_else(|| JobRef::prefixed(name)?.ok()))
        .filter(|it| !matches!(it.target(), JobLookup::Range(..)))
        .and_then(|it| referent(state, reader, &it, precedence, makes_model));
    let (job, choice) = match found {
        Some((Referent::Jobs(jobs), choice)) if reader.may_read(jobs[0]) => (jobs[0], choice),
        Some((Referent::Sweep(sweep), choice)) => (best_job(state, reader, sweep)?, choice),
        _ => return Err(NameError::Unknown),
    };
    if !is_base {
        return weights_of(state, job, choice);
    }
    require_model(job)?;
    Ok(Target { job: job.id, base: Base::of_job(state, job), adapter: None })
}

/// Returns the names of the sweeps' best trials and of the results that the reader may use, each
/// with its job. Results come newest first.
pub fn names<'a>(
    state: &'a State,
    reader: &'a dyn Reader,
) -> impl Iterator<Item = (String, &'a Job)> {
    let sweeps = state.sweeps().filter_map(|sweep| {
        let name = state.lasting_name(GroupKind::Sweep, &sweep.spec.name, reader.name());
        Some((format!("sweep:{name}"), best_job(state, reader, sweep).ok()?))
    });
    let results = state.results().into_iter().rev().filter_map(|id| state.job(id));
    let jobs = results.map(|job| (format!("job:{}", job.id), job));
    let is_usable = |job: &Job| job.has_result() && makes_model(job) && reader.may_read(job);
    sweeps.chain(jobs).filter(move |(_, job)| is_usable(job))
}

/// Returns whether a blob belongs to an adapter whose base an agent serves.
#[must_use]
pub fn is_adapter_served_by(state: &State, agent: &AgentName, blob: BlobHash) -> bool {
    let servers: Vec<_> = state.jobs_on(agent).filter(|job| job.spec.kind().serves()).collect();
    let is_served = |job: &Job| {
        let is_part = |adapter: Artifact| {
            adapter.kind == ArtifactKind::Adapter && adapter.files.iter().any(|it| it.blob == blob)
        };
        let choices = [None, Some(Weights::Best), Some(Weights::Latest)];
        let chosen = choices.into_iter().filter_map(|choice| weights(state, job, choice));
        job.files().any(|file| file.blob == blob)
            && chosen.chain(job.saves.iter().filter_map(SavedCheckpoint::weights)).any(is_part)
            && servers.iter().any(|server| Base::of_job(state, job).is_loaded_by(&server.spec))
    };
    let is_version_served = |weights: &ModelFileSet| {
        weights.adapter_files.iter().any(|file| file.blob == blob)
            && servers.iter().any(|server| Base::of_version(weights).is_loaded_by(&server.spec))
    };
    let mut versions = Registry::of(state).versions().map(|(.., version)| &version.weights);
    !servers.is_empty() && (state.jobs().rev().any(is_served) || versions.any(is_version_served))
}

pub(crate) fn makes_model(job: &Job) -> bool {
    job.spec.kind().makes_weights()
}

/// Returns the reason why a job can give no model, whatever its phase.
pub(crate) fn lack_of_model(job: &Job) -> Option<String> {
    if !makes_model(job) {
        return Some(format!(
            "its kind is {}, expected a job that trains or merges",
            job.spec.kind().name()
        ));
    }
    job.files_removed_ms.map(|_| "its files were removed".into())
}

fn require_model(job: &Job) -> Result<(), NameError> {
    lack_of_model(job).map_or(Ok(()), |why| Err(NameError::NoResult(job.id, why)))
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

fn saved_weights(
    state: &State,
    reader: &dyn Reader,
    path: &SavedPath,
) -> Result<Target, NameError> {
    let job = state.job(path.job).filter(|job| reader.may_read(job)).ok_or(NameError::Unknown)?;
    let missing = |why| NameError::NoResult(job.id, why);
    let weights = path.find_in(&job.saves).map_err(missing)?.weights();
    let weights = weights.ok_or_else(|| missing(format!("`{path}` has no weights")))?;
    Ok(Target {
        job: job.id,
        base: Base::of_job(state, job),
        adapter: Some(weights.without_report()),
    })
}

pub(super) fn weights_of(
    state: &State,
    job: &Job,
    choice: Option<Weights>,
) -> Result<Target, NameError> {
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
    let base = Base::new(state, &artifact.as_inputs(&[]), job.spec.model().clone(), Some(job.id));
    // The weights of a result are dense, also if those of its base were not.
    let base = Base { model: dequantized_model(base.model), ..base };
    Ok(Target { job: job.id, base, adapter: None })
}

/// Returns the best trial.
///
/// # Errors
/// [`NameError::Unknown`] for a reader who cannot read all trials.
pub fn best_job<'a>(
    state: &'a State,
    reader: &dyn Reader,
    sweep: &Sweep,
) -> Result<&'a Job, NameError> {
    let mut jobs = sweep.trials.iter().filter_map(|trial| state.job(trial.job?)).peekable();
    let is_own = is_own(reader, &sweep.spec.user);
    if !(is_own || jobs.peek().is_some()) || !jobs.all(|job| reader.may_read(job)) {
        return Err(NameError::Unknown);
    }
    let best = state.best_trial(sweep).ok_or(NameError::NoBestTrial)?;
    let removed =
        || NameError::NoResult(best, "it is the sweep's best trial, and was removed".into());
    state.job(best).ok_or_else(removed)
}
