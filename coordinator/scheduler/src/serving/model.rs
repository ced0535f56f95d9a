//! The model that a name in a request stands for: weights of a job, or a registered version.

use fleetune_shared::pinned_model::pinned_model;
use fleetune_shared::registry::{ModelFileSet, ModelRef, VersionId};
use fleetune_shared::vision::Vision;
use fleetune_shared::{Artifact, ArtifactKind, ByteSize, InputRole, JobId, Work};
use thiserror::Error;

use super::reference::Reader;
use super::target::{Base, NameError, Target, adapter_bytes, resolve};
use crate::state::registry::Registry;
use crate::state::{Job, State};

/// A [`Target`] that need not belong to a job.
#[derive(Clone, Debug, PartialEq)]
pub struct ServedModel {
    /// Holder of the weights.
    pub origin: ModelOrigin,
    /// Model to load.
    pub base: Base,
    /// Adapter to apply to it.
    pub adapter: Option<Artifact>,
    /// Tower, if the weights were trained on images.
    pub vision: Option<Box<Vision>>,
}

/// Holder of the weights that a name stands for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ModelOrigin {
    /// A job. Only its readers may use the weights.
    Job(JobId),
    /// A registered version, which every user may use.
    Version(VersionId),
}

/// Reason why a name stands for no model.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum UnknownModel {
    /// The name is none of a registered model.
    #[error(transparent)]
    OfJob(#[from] NameError),
    /// The name begins with `model:` or `base:model:`.
    #[error("{0}")]
    OfRegistry(String),
}

impl ServedModel {
    /// Returns what a name stands for: any that [`resolve`] takes, `model:NAME@2` or `base:model:NAME@2`.
    ///
    /// # Errors
    /// The errors of [`resolve`], or the reason why there is no such version.
    pub fn find(state: &State, reader: &dyn Reader, name: &str) -> Result<Self, UnknownModel> {
        if let Some(reference) = ModelRef::prefixed(name) {
            let reference = reference.map_err(|why| UnknownModel::OfRegistry(why.to_string()))?;
            return Self::of_version(state, &reference);
        }
        match (resolve(state, reader, name), ModelRef::of_base(name)) {
            // A job that is named `model:NAME` comes first.
            (Err(NameError::Unknown), Some(reference)) => {
                let found = Registry::of(state).find(&reference);
                let kept = found.and_then(|(id, version)| version.require_base(&id));
                kept.map_err(UnknownModel::OfRegistry)?;
                Ok(Self { adapter: None, ..Self::of_version(state, &reference)? })
            }
            (target, _) => Ok(Self::of_job(state, target?)),
        }
    }

    /// Returns the weights of a job as a model.
    #[must_use]
    pub fn of_job(state: &State, Target { job, base, adapter }: Target) -> Self {
        let vision = state.job(job).and_then(|job| vision_of(state, job)).cloned().map(Box::new);
        Self { origin: ModelOrigin::Job(job), base, adapter, vision }
    }

    fn of_version(state: &State, reference: &ModelRef) -> Result<Self, UnknownModel> {
        let (id, version) =
            Registry::of(state).find(reference).map_err(UnknownModel::OfRegistry)?;
        let weights = &version.weights;
        Ok(Self {
            origin: ModelOrigin::Version(id),
            base: Base::of_version(weights),
            adapter: Some(weights.artifact()).filter(|it| it.kind == ArtifactKind::Adapter),
            vision: weights.vision.clone(),
        })
    }

    /// Returns the form of `name`, which stands for this model now, that never means another one.
    #[must_use]
    pub fn pinned_name(&self, name: &str) -> String {
        match &self.origin {
            ModelOrigin::Job(job) => pinned_model(name, *job),
            ModelOrigin::Version(id) if ModelRef::of_base(name).is_some() => id.base_name(),
            ModelOrigin::Version(id) => id.to_string(),
        }
    }

    /// See [`Target::adapter_bytes`].
    pub(super) fn adapter_bytes(&self) -> ByteSize {
        adapter_bytes(self.adapter.as_ref())
    }

    /// Returns all files of the model, also those that no version keeps.
    #[must_use]
    pub fn into_files(self) -> ModelFileSet {
        let Base { inputs, model, quantization } = self.base;
        let of_model = inputs.into_iter().filter(|input| input.role == InputRole::Model);
        ModelFileSet {
            model_files: of_model.map(|input| input.file).collect(),
            adapter_files: self.adapter.map(|it| it.files).unwrap_or_default(),
            model,
            quantization,
            vision: self.vision,
        }
    }
}

impl std::fmt::Display for ModelOrigin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Job(id) => write!(f, "job {id}"),
            Self::Version(id) => id.fmt(f),
        }
    }
}

/// Returns the tower of a job that had images, or that of the adapter which it merged.
fn vision_of<'a>(state: &'a State, job: &'a Job) -> Option<&'a Vision> {
    match job.spec.other_work() {
        Some(Work::Merge(merge)) => state.vision_of_merge(merge, job.spec.inputs()),
        _ => job.spec.vision(),
    }
}
