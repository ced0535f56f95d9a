//! Properties of a job that decide how long its steps take.

use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::recipe::settings::tools::{HasTools, ToolSettings};
use fleetune_shared::{BlobHash, Device, InputRole, JobSpec, Recipe};
use serde::{Deserialize, Serialize};

use super::estimate_key::{EstimateKey, Log2Bucket};
use super::job_key::{ImageKey, JobKey};
use super::validation::ValidationWork;

/// Work of a job, without the number of its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WorkKind {
    /// `None` if its steps have no known size, as for servers, merges, evaluations and loops.
    pub(crate) key: Option<WorkKey>,
    /// Parameters × most tokens of a step.
    step_size: u128,
    /// Largest file of the base model.
    pub(crate) base: Option<BlobHash>,
    /// Size of all files of the base model.
    pub(crate) base_bytes: u64,
    /// Answers of its evaluations. They are no part of its units.
    pub(crate) validation: ValidationWork,
    /// Fingerprint of the names of its rewards and tools, for which its steps wait; `None` without any.
    pub(super) rewards: Option<u64>,
}

/// Key of jobs that take equally long for a row on one GPU, as the trials of most sweeps do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct WorkKey {
    pub(super) text: EstimateKey,
    pub(super) images: Option<ImageKey>,
    /// Fingerprint of the task.
    task: u64,
    /// Fingerprint of the model's size, the data and the lengths of rows and answers.
    rows: u64,
    /// Whether frozen weights are multiplied in INT8: by a timed attempt, or by a job wherever it can.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) int8: bool,
}

impl WorkKind {
    /// Returns the work of the steps. That of validation depends on their number, so a job adds it.
    pub(crate) fn of(spec: &JobSpec) -> Self {
        let recipe = spec.recipe().filter(|recipe| !recipe.kind().is_scripted());
        let tokens = recipe.map_or(0, |it| {
            let rows = it.batching.micro_batch as u128 * it.batching.accumulation as u128;
            rows.saturating_mul(it.data.max_length as u128)
        });
        let tools = recipe.filter(|it| it.objective.online().is_some()).and_then(HasTools::tools);
        let tools = tools.into_iter().flat_map(ToolSettings::entries);
        let rewards = spec.reward_scorers().iter().map(|it| &it.name);
        let awaited = Vec::from_iter(rewards.chain(tools.map(|(_, it)| &it.function.name)));
        let base = spec.inputs.iter().filter(|input| input.role == InputRole::Model);
        Self {
            key: recipe.and_then(|recipe| WorkKey::of(spec, recipe)),
            step_size: tokens.saturating_mul(u128::from(spec.model.parameters())),
            base: spec.base(),
            base_bytes: base.map(|input| input.file.bytes.0).fold(0, u64::saturating_add),
            validation: ValidationWork::default(),
            rewards: (!awaited.is_empty())
                .then(|| fingerprint(awaited.iter().flat_map(|name| name.bytes().chain([0])))),
        }
    }

    /// Returns whether such work can have an expected duration.
    pub(crate) fn has_steps(self) -> bool {
        self.key.is_some()
    }

    /// Returns whether the work has INT8 products where its device allows.
    pub(crate) fn is_int8(self) -> bool {
        self.key.is_some_and(|key| key.int8)
    }

    /// Returns the same work with or without INT8 products.
    pub(crate) fn with_int8(self, int8: bool) -> Self {
        Self { key: self.key.map(|key| key.with_int8(int8)), ..self }
    }

    /// Returns the units of work in one step. A tiny model has less than one.
    pub(crate) fn step_units(self) -> f64 {
        self.step_size as f64 / 1e6
    }
}

impl WorkKey {
    fn of(spec: &JobSpec, recipe: &Recipe) -> Option<Self> {
        let JobKey { text, images } = JobKey::of(spec)?;
        let keys = recipe.keys();
        let task = format!("{:?}", keys.task.unwrap_or_default());
        let lengths = (recipe.data.max_length, keys.max_completion_length, keys.packing);
        let sizes = format!("{} {lengths:?} {:?}", spec.model.parameters(), recipe.data.paths);
        let data = spec.inputs.iter().filter(|input| input.role == InputRole::Data);
        let rows = fingerprint(sizes.bytes().chain(data.flat_map(|input| input.file.blob.0)));
        // The CPU has no obstacles of its own.
        let int8 = recipe.may_use_int8(&spec.model, Device::Cpu, None);
        Some(Self { text, images, task: fingerprint(task.bytes()), rows, int8 })
    }

    pub(super) fn with_int8(self, int8: bool) -> Self {
        Self { int8, ..self }
    }

    /// Returns the key of all such work, whatever its data.
    pub(super) fn on_any_data(self) -> Self {
        Self { rows: 0, ..self }
    }

    /// Returns the key of all such work, whatever its data and the length of its rows.
    pub(super) fn of_any_length(mut self) -> Self {
        self.text.length = Log2Bucket::of(0);
        self.on_any_data()
    }

    /// Returns the key of all work with the same method and sizes, whatever its task, data and arithmetic.
    pub(super) fn of_any_task(self) -> Self {
        Self { task: 0, rows: 0, int8: false, ..self }
    }
}

/// Returns the FNV-1a hash of some bytes, which is the same in every build.
pub(crate) fn fingerprint(bytes: impl Iterator<Item = u8>) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.fold(0xcbf2_9ce4_8422_2325, mix)
}
