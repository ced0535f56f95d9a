//! Submitted jobs: work, inputs and memory estimates.

use std::collections::BTreeMap;

use fleetune_spec::recipe::RecipeKeys;
use fleetune_spec::recipe::defaults::{Edition, EvalDefaults};
use fleetune_spec::recipe::settings::scorer::{HasScorers, Scorer, ScorerRole};
use fleetune_spec::recipe::settings::tools::{HasTools, ToolSettings};
use serde::{Deserialize, Serialize};

use crate::inputs::stored_form;
use crate::recipe::{Duration, FourBitType, Quantization, RecipeError};
use crate::{
    BlobHash, ByteSize, DecodeLimits, Device, Estimate, Input, InputRole, JobId, ModelSpec, Recipe,
    Requirements, RewardModelName,
};

/// Most tokens of an answer in an evaluation, unless the user or the recipe gives another limit.
pub const EVAL_NEW_TOKENS: usize = 64;

/// Merge of an adapter into its base model. The adapter is uploaded or comes from a finished job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeSpec {
    /// Job whose adapter is merged, if any. The adapter's files are among the inputs.
    pub adapter_of: Option<JobId>,
}

/// Evaluation of a model on tasks. The model, the adapter if any, and the tasks are inputs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvalSpec {
    /// Maximum number of tokens in a generated answer.
    pub max_new_tokens: u32,
    /// Expected tokens of the longest task, without a generated answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task_tokens: Option<u32>,
    /// Job whose result or checkpoint is evaluated. The coordinator takes `quantization` from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_of: Option<JobId>,
    /// Storage of the base during the training that led to the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quantization: Option<Quantization>,
    /// Whether the job measures its adapter without also measuring the base.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_base: bool,
    /// Whether blocks may stream from host memory. The coordinator clears it unless the job gains GPUs by it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_stream: bool,
    /// Vision tower, if the rows have images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tower: Option<EvalTower>,
    /// Edition of its [`EvalDefaults`], and of the defaults of the recipe among its options.
    #[serde(default = "Edition::unstated")]
    pub defaults_edition: Edition,
}

/// Memory that a vision tower adds to an evaluation. Only a client can read the files that describe a tower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvalTower {
    /// Bytes on the CPU.
    pub cpu_bytes: u64,
    /// Bytes on a GPU.
    pub gpu_bytes: u64,
    /// Storage of the text model for which `gpu_bytes` holds.
    pub quantization: Option<Quantization>,
}

/// Returns the name of a job that does `work` with some `weights`, such as "merge of tone".
#[must_use]
pub fn name_of_work(work: &str, weights: &str) -> String {
    format!("{work} of {weights}").chars().take(100).collect()
}

/// Returns the name of a storage that quantises the base as it loads, such as `nf4-dq`.
#[must_use]
pub fn quantization_name(how: Quantization) -> Option<&'static str> {
    match how {
        Quantization::FourBit(four) => Some(match (four.kind, four.double) {
            (FourBitType::Nf4, false) => "nf4",
            (FourBitType::Nf4, true) => "nf4-dq",
            (FourBitType::Fp4, false) => "fp4",
            (FourBitType::Fp4, true) => "fp4-dq",
        }),
        Quantization::EightBit { .. } => Some("int8"),
        Quantization::Float32 | Quantization::Bfloat16 | Quantization::AsStored { .. } => None,
    }
}

impl EvalSpec {
    /// Returns the storage of `model` on `device`. `None` on the CPU unless training quantised the
    /// base: the weights then stay as their file stores them, and activations are f32.
    #[must_use]
    pub fn storage(&self, model: &ModelSpec, device: Device) -> Option<Quantization> {
        let defaults = EvalDefaults::of(self.defaults_edition);
        match (device, model.stored) {
            (Device::Cpu, _) => self.quantization.filter(|how| how.quantizes()),
            (Device::Cuda, None) => self.quantization.or(Some(defaults.dense_storage)),
            (Device::Cuda, Some(_)) => self.quantization.or(Some(defaults.quantized_storage)),
        }
    }

    /// Returns whether this work gives all that the `wanted` work gives on equal inputs. An evaluation that
    /// measures the base counts for one that skips the base, but not the other way round.
    #[must_use]
    pub fn counts_for(&self, wanted: &Self) -> bool {
        // These only size the job.
        let Self { task_tokens, may_stream, tower, .. } = *wanted;
        let (no_base, defaults_edition) = (wanted.no_base, wanted.defaults_edition);
        Self { task_tokens, may_stream, tower, no_base, defaults_edition, ..*self } == *wanted
            && (no_base || !self.no_base)
            && EvalDefaults::of(self.defaults_edition)
                .score_like(EvalDefaults::of(defaults_edition))
    }
}

/// Server of a base model, which answers for all its adapters. The model's files are the only inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServeSpec {
    /// Storage of the base, if training quantised it.
    pub quantization: Option<Quantization>,
    /// Sizes of the decoder.
    pub limits: DecodeLimits,
    /// Memory for resident adapters.
    pub adapter_bytes: ByteSize,
    /// Part of `adapter_bytes` that the request which started the server needs.
    pub adapter_bytes_min: ByteSize,
}

impl ServeSpec {
    /// Returns the storage of `model` on `device`, as [`EvalSpec::storage`].
    #[must_use]
    pub fn storage(&self, model: &ModelSpec, device: Device) -> Option<Quantization> {
        EvalSpec { quantization: self.quantization, ..EvalSpec::default() }.storage(model, device)
    }
}

/// Work of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Work {
    /// Run of a recipe: training, or `task: generate`.
    Train {
        /// The validated recipe.
        #[serde(with = "fleetune_spec::recipe::stored::recipe")]
        recipe: Box<Recipe>,
    },
    /// Merge of an adapter into its base.
    Merge(MergeSpec),
    /// Evaluation of a model on tasks.
    Eval(EvalSpec),
    /// Server. Only the coordinator creates such jobs.
    Serve(ServeSpec),
}

/// Specification of a job, as submitted by a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobSpec {
    /// Display name; need not be unique.
    pub name: String,
    /// Priority; higher values run first. Jobs of equal priority are ordered by fair share between
    /// users, and FIFO for each user.
    pub priority: i32,
    /// User for fair-share scheduling; empty if unknown.
    #[serde(default)]
    pub user: String,
    /// Sweep that the job belongs to, if any.
    pub sweep: Option<String>,
    /// Recipe keys set by the sweep, with their values, for tables. A pipeline's stage that evaluates
    /// a sweep takes the trial with these values, and without any the best one.
    pub sweep_keys: BTreeMap<String, String>,
    /// Work to do.
    pub work: Work,
    /// Input files.
    pub inputs: Vec<Input>,
    /// Configuration of the base model, used for estimates and hints.
    pub model: ModelSpec,
    /// Memory estimate for each device. The coordinator computes its own on submission.
    pub estimates: BTreeMap<Device, Estimate>,
}

/// Creates the job that trains a recipe as written, from inputs as [`stored_form`] takes them.
///
/// # Errors
/// If the recipe is invalid or does not fit `model`, and as [`stored_form`].
pub fn training_job(
    written: RecipeKeys,
    inputs: Vec<Input>,
    model: ModelSpec,
) -> Result<JobSpec, RecipeError> {
    // The template's key has rules that the stored recipe cannot break.
    let (stored, inputs) = stored_form(Recipe::try_from(written)?.into(), inputs)?;
    let recipe = Box::new(Recipe::try_from(stored)?.fit_model(&model)?);
    Ok(JobSpec::new(recipe.name.clone(), Work::Train { recipe }, inputs, model))
}

/// An evaluation has none, because its own are in a file among its inputs.
impl HasScorers for JobSpec {
    fn scorers_as(&self, role: ScorerRole) -> &[Scorer] {
        self.recipe().map_or(&[], |recipe| recipe.scorers_as(role))
    }
}

impl HasTools for JobSpec {
    fn tools(&self) -> Option<&ToolSettings> {
        self.recipe()?.tools()
    }
}

impl JobSpec {
    /// Creates a job with the priority of its recipe, and without a user, a sweep and estimates.
    #[must_use]
    pub fn new(name: String, work: Work, inputs: Vec<Input>, model: ModelSpec) -> Self {
        let priority = if let Work::Train { recipe } = &work { recipe.priority } else { 0 };
        let (user, sweep, sweep_keys, estimates) = Default::default();
        Self { name, priority, user, sweep, sweep_keys, work, inputs, model, estimates }
    }

    /// Returns the settings of a server; `None` for other work.
    #[must_use]
    pub fn server(&self) -> Option<&ServeSpec> {
        match &self.work {
            Work::Serve(server) => Some(server),
            Work::Train { .. } | Work::Merge(_) | Work::Eval(_) => None,
        }
    }

    /// Returns the settings of an evaluation; `None` for other work.
    #[must_use]
    pub fn evaluation(&self) -> Option<&EvalSpec> {
        match &self.work {
            Work::Eval(eval) => Some(eval),
            Work::Train { .. } | Work::Merge(_) | Work::Serve(_) => None,
        }
    }

    /// Returns the recipe of a training run; `None` for other work.
    #[must_use]
    pub fn recipe(&self) -> Option<&Recipe> {
        match &self.work {
            Work::Train { recipe } => Some(recipe),
            Work::Merge(_) | Work::Eval(_) | Work::Serve(_) => None,
        }
    }

    /// Returns the GPU requirements other than memory.
    #[must_use]
    pub fn requirements(&self) -> Option<&Requirements> {
        Some(&self.recipe()?.requirements)
    }

    /// Iterates over the reward models of the recipe, in its order.
    pub fn reward_models(&self) -> impl Iterator<Item = RewardModelName<'_>> {
        self.reward_scorers().iter().filter_map(Scorer::model).map(RewardModelName)
    }

    /// Returns the hash of the largest file of the base model, which identifies the model.
    #[must_use]
    pub fn base(&self) -> Option<BlobHash> {
        let model = self.inputs.iter().filter(|input| input.role == InputRole::Model);
        model.max_by_key(|input| (input.file.bytes, input.file.blob)).map(|input| input.file.blob)
    }

    /// Returns an upper bound of the compute work in 10⁶ parameters × tokens. `None` if the length
    /// of the run depends on the data.
    #[must_use]
    pub fn work_max(&self) -> Option<u64> {
        self.work_of(self.steps()?)
    }

    /// Returns the number of optimizer steps, if the recipe sets it.
    #[must_use]
    pub fn steps(&self) -> Option<u64> {
        match self.recipe()?.duration {
            Duration::Steps(steps) => Some(steps),
            Duration::Epochs(_) => None,
        }
    }

    /// Returns an upper bound of the compute work of `steps` steps, in 10⁶ parameters × tokens.
    #[must_use]
    pub fn work_of(&self, steps: u64) -> Option<u64> {
        // A script decides the rows of a loop's step.
        let recipe = self.recipe().filter(|recipe| !recipe.kind().is_scripted())?;
        let rows = recipe.batching.micro_batch as u64 * recipe.batching.accumulation as u64;
        let tokens = steps.saturating_mul(rows).saturating_mul(recipe.data.max_length as u64);
        Some((u128::from(tokens) * u128::from(self.model.parameters()) / 1_000_000) as u64)
    }

    /// Returns the memory that the job needs on an agent's machine, whatever its GPU. Training on a GPU
    /// may also lock memory there, which `fleetune_estimate::HostMemory` counts.
    #[must_use]
    pub fn host_bytes_needed(&self) -> ByteSize {
        if self.kind().merges() {
            return self.vram_bytes_needed(Device::Cpu).unwrap_or_default();
        }
        ByteSize(0)
    }

    /// Returns the minimum memory of the job on `device`.
    #[must_use]
    pub fn vram_bytes_needed(&self, device: Device) -> Option<ByteSize> {
        self.estimates.get(&device).map(Estimate::total)
    }
}
