//! Values of a job that are read from its common part without unpacking it.
//!
//! That part also has placeholders, such as a learning rate of 0.5. Nothing here depends on them.

use std::collections::BTreeMap;

use fleetune_shared::job_kind::JobKind;
use fleetune_shared::recipe::metric::selects_by_tasks;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer, ScorerRole};
use fleetune_shared::recipe::settings::tools::{HasTools, ToolSettings};
use fleetune_shared::recipe::{BestModel, CheckpointingLevel, LoopSettings, Quantization};
use fleetune_shared::vision::Vision;
use fleetune_shared::{
    Artifact, BlobHash, ByteSize, Device, Estimate, Input, JobId, ModelSpec, Recipe, Requirements,
    ServeSpec, Weights, Work,
};

use super::StoredSpec;
use crate::calibration::JobKey;

/// Settings that a training job has in common with similar jobs.
#[derive(Clone, Copy)]
pub(crate) struct SharedRecipe<'a>(&'a Recipe);

impl<'a> SharedRecipe<'a> {
    pub(crate) fn model_name(self) -> &'a str {
        &self.0.model
    }

    pub(crate) fn data_names(self) -> &'a [String] {
        &self.0.data.paths
    }

    pub(crate) fn adds_tokens(self) -> bool {
        self.0.keys().adds_tokens()
    }

    pub(crate) fn quantization(self) -> Quantization {
        self.0.quantization
    }

    pub(crate) fn gradient_checkpointing(self) -> CheckpointingLevel {
        self.0.gradient_checkpointing
    }

    pub(crate) fn best(self) -> &'a BestModel {
        &self.0.evaluation.best
    }

    /// See [`selects_by_tasks`].
    pub(crate) fn selects_by_tasks(self) -> bool {
        selects_by_tasks(&self.0.evaluation)
    }

    /// See [`Artifact::weights_of_run`].
    pub(crate) fn weights(self, checkpoint: &Artifact, choice: Weights) -> Option<Artifact> {
        checkpoint.weights_of_run(choice, self.0)
    }
}

impl StoredSpec {
    /// Returns its kind.
    pub fn kind(&self) -> JobKind {
        self.common.spec.kind()
    }
}

impl HasScorers for StoredSpec {
    fn scorers_as(&self, role: ScorerRole) -> &[Scorer] {
        self.common.spec.scorers_as(role)
    }
}

impl HasTools for StoredSpec {
    fn tools(&self) -> Option<&ToolSettings> {
        self.common.spec.tools()
    }
}

impl StoredSpec {
    /// See [`fleetune_shared::JobSpec::server`].
    #[must_use]
    pub fn server(&self) -> Option<&ServeSpec> {
        self.common.spec.server()
    }

    /// See [`fleetune_shared::JobSpec::requirements`].
    #[must_use]
    pub fn requirements(&self) -> Option<&Requirements> {
        self.common.spec.requirements()
    }

    /// See [`fleetune_shared::JobSpec::base`].
    #[must_use]
    pub fn base(&self) -> Option<BlobHash> {
        self.common.spec.base()
    }

    /// Returns whether it is a training whose evaluations measure tasks.
    #[must_use]
    pub fn measures_tasks(&self) -> bool {
        self.common.spec.recipe().is_some_and(|recipe| recipe.evaluation.tasks.is_some())
    }

    pub(crate) fn vision(&self) -> Option<&Vision> {
        self.common.spec.recipe()?.vision()
    }

    pub(crate) fn loop_settings(&self) -> Option<LoopSettings> {
        self.common.spec.recipe()?.loop_settings()
    }

    pub(crate) fn inputs(&self) -> &[Input] {
        &self.common.spec.inputs
    }

    pub(crate) fn model(&self) -> &ModelSpec {
        &self.common.spec.model
    }

    pub(crate) fn training(&self) -> Option<SharedRecipe<'_>> {
        self.common.spec.recipe().map(SharedRecipe)
    }

    /// Returns the work, unless it is training.
    pub(crate) fn other_work(&self) -> Option<&Work> {
        self.training().is_none().then_some(&self.common.spec.work)
    }

    /// Returns the job whose adapter this one merges.
    pub(crate) fn merged_from(&self) -> Option<JobId> {
        let Work::Merge(merge) = self.other_work()? else { return None };
        merge.adapter_of
    }

    pub(crate) fn anti_affinity(&self) -> Option<&str> {
        self.requirements()?.anti_affinity.as_deref()
    }

    pub(crate) fn estimates(&self) -> &BTreeMap<Device, Estimate> {
        &self.common.spec.estimates
    }

    pub(crate) fn estimate_key(&self) -> Option<JobKey> {
        JobKey::of(&self.common.spec)
    }

    pub(crate) fn useful_bytes(&self, device: Device) -> Option<ByteSize> {
        fleetune_estimate::useful_bytes(&self.common.spec, device)
    }

    /// See [`fleetune_shared::JobSpec::steps`].
    #[must_use]
    pub fn steps(&self) -> Option<u64> {
        self.common.spec.steps()
    }
}
