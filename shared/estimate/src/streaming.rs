//! The last levels of the memory plan, for a job with `layer_offloading`.
//!
//! ```text
//!   all on the GPU ─▶ inputs of blocks and embedding in host memory ─▶ 2 blocks too ─▶ 3 ─▶ … ─▶ all
//! ```
//!
//! An attempt takes the first level that fits its memory. The trainer, the agent and placement all read
//! it here, so they agree on its host memory.

use std::sync::Arc;

use fleetune_shared::model_spec::packed::blocks::gguf_bytes;
use fleetune_shared::recipe::{CheckpointingLevel, Quantization};
use fleetune_shared::{
    ByteSize, Device, Estimate, EvalSpec, Gpu, JobSpec, ModelSpec, Recipe, Work,
};

use crate::base_size::{Base, Streamed};
use crate::int8::Int8Use;
use crate::run::Run;
use crate::run_plan::{LEAST_PASS_TOKENS, may_split};
use crate::step_time::GPU_RATE;
use crate::{EvalSizing, HostMemory, estimate_host, estimate_training, pass_tokens};

/// Rate of copies where no agent has measured one: a slot of 16 lanes of PCIe 3.0, or 8 of PCIe 4.0.
const BUS_BYTES_PER_SECOND: f64 = 12e9;
/// Assumed rate of the GPU's memory, which is that of an RTX 3080.
const MEMORY_BYTES_PER_SECOND: f64 = 600e9;
/// Tokens of a prompt with its answer, where nothing tells them.
const ANSWER_TOKENS: usize = 2048;

/// Levels at which a job can run on a GPU, each with less memory than the one before.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Streaming(Arc<[StreamingLevel]>);

/// What an attempt keeps in host memory, and what that costs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamingLevel {
    /// Streamed blocks, from the lowest.
    pub blocks: usize,
    /// Estimate on the GPU.
    pub need: ByteSize,
    /// Bytes of weights that the GPU holds less than without streamed blocks.
    pub saved: ByteSize,
    /// Memory of the machine.
    pub host: HostMemory,
    /// Predicted time of the copies, in percent of that of the computation.
    pub added_percent: u32,
    /// The same for generated tokens, each of which copies the blocks; 0 if the job generates none.
    answers_percent: u32,
    /// Whether activations go to host memory although the recipe does not say so.
    pub offloads: bool,
    /// Measured rate of copies, for which the times hold.
    bus_bytes_per_second: Option<u64>,
}

impl Int8Use {
    /// Decides for an attempt of a job on `gpu`, which streams as many blocks as its `budget` requires.
    #[must_use]
    pub fn of_attempt(model: &ModelSpec, recipe: &Recipe, gpu: &Gpu, budget: ByteSize) -> Self {
        if !recipe.asks_for_int8() {
            return Self::NotAsked;
        }
        let level = Streaming::of_run(model, recipe, gpu.device).map(|it| it.within(budget));
        let sized = level.unwrap_or_default().applied_to(model, recipe);
        Self::within(model, &sized, (gpu.device, gpu.compute_capability), Some(budget))
    }
}

impl Streaming {
    /// Returns those of a job; `None` if it cannot stream.
    #[must_use]
    pub fn of_job(spec: &JobSpec) -> Option<Self> {
        if let Work::Train { recipe } = &spec.work {
            return Self::of_run(&spec.model, recipe, Device::Cuda);
        }
        Self::of_evaluation(&spec.model, spec.evaluation()?, *spec.estimates.get(&Device::Cuda)?)
    }

    /// Returns the levels of an evaluation that needs this `estimate` on a GPU, apart from its weights.
    /// Returns `None` unless it may stream and saves memory by that.
    pub(crate) fn of_evaluation(
        model: &ModelSpec,
        eval: &EvalSpec,
        estimate: Estimate,
    ) -> Option<Self> {
        let how = eval.storage(model, Device::Cuda).filter(|_| eval.may_stream)?;
        let weights = EvalSizing::of_job(model, eval, Device::Cuda).estimate().weights;
        let levels = Self::of_decoding(model, how, Estimate { weights, ..estimate }.total());
        levels.filter(|it| it.least().blocks > 0)
    }

    /// Returns those of a prepared recipe; `None` unless it [may stream](Recipe::may_stream).
    #[must_use]
    pub fn of_run(model: &ModelSpec, recipe: &Recipe, device: Device) -> Option<Self> {
        if !recipe.may_stream(model, device) {
            return None;
        }
        let need = |recipe: &Recipe| estimate_training(model, recipe, device).total();
        if recipe.kind().makes_rows() {
            return Self::of_decoding(model, recipe.quantization, need(recipe));
        }
        let recomputes = matches!(
            recipe.gradient_checkpointing,
            CheckpointingLevel::Auto | CheckpointingLevel::Block
        );
        let offloads = recomputes && recipe.may_offload(device);
        let base = Base::of(model);
        let sizes = base.streamable(recipe.quantization);
        let work = Run::new(&base, recipe, device).policy.work() as f64;
        let sized = |level: StreamingLevel| {
            let recipe = level.applied_to(model, recipe);
            // Forward, recomputed and backward, with two operations for each multiply-add.
            let seconds = 6.0 * work * pass_tokens(model, &recipe, device) as f64 / GPU_RATE;
            let host = estimate_host(model, &recipe, device);
            (StreamingLevel { need: need(&recipe), host, ..level }, seconds)
        };
        let timed = |(level, seconds): (StreamingLevel, f64)| {
            let inputs = if level.offloads { level.host.activations.0 } else { 0 };
            let added_percent = percent(2 * (level.host.layers.0 + inputs), seconds);
            let level =
                if recipe.evaluation.tasks.is_some() { level.answering(&sizes) } else { level };
            StreamingLevel { added_percent, ..level }
        };
        let resident = StreamingLevel::default();
        let offloaded = StreamingLevel { offloads, ..resident };
        // The others differ from the last only by their weights.
        let (last, seconds) = sized(StreamingLevel { blocks: sizes.len(), ..offloaded });
        let last = StreamingLevel { saved: ByteSize(Streamed::of(&sizes).saved), ..last };
        let streamed = (1..=sizes.len()).map(|it| (last.with_blocks(&sizes[..it]), seconds));
        Some(Self::of([sized(resident), sized(offloaded)].into_iter().chain(streamed).map(timed)))
    }

    /// Returns those of a command that answers prompts of unknown length; `None` for a base that cannot stream.
    #[must_use]
    pub fn of_answers(model: &ModelSpec, quantization: Option<Quantization>) -> Option<Self> {
        let sizing = EvalSizing::new(model, quantization, Device::Cuda, usize::MAX, ANSWER_TOKENS);
        let how = EvalSpec { quantization, ..EvalSpec::default() }.storage(model, Device::Cuda)?;
        Self::of_decoding(model, how, sizing.estimate().total())
    }

    /// Returns those of a decoder that has this `need` with all weights on the GPU.
    fn of_decoding(model: &ModelSpec, how: Quantization, need: ByteSize) -> Option<Self> {
        let is_as_stored = matches!(how, Quantization::AsStored { .. });
        if is_as_stored && gguf_bytes(model).is_some() {
            return None;
        }
        let sizes = Base::of(model).streamable(how);
        let resident = StreamingLevel { need, ..StreamingLevel::default() };
        let levels = (0..=sizes.len()).map(|blocks| resident.with_blocks(&sizes[..blocks]));
        let levels = levels.map(|level| level.answering(&sizes));
        Some(Self::of(levels.map(|it| StreamingLevel { added_percent: it.answers_percent, ..it })))
    }

    /// Keeps the first level, and those that need less than all before.
    fn of(levels: impl Iterator<Item = StreamingLevel>) -> Self {
        let mut least = ByteSize(u64::MAX);
        let is_less = |level: &StreamingLevel| {
            let before = least;
            least = least.min(level.need);
            level.need < before
        };
        Self(levels.filter(is_less).collect())
    }

    /// Returns the level with all on the GPU.
    #[must_use]
    pub fn resident(&self) -> StreamingLevel {
        self.0[0]
    }

    /// Returns the level with the least memory on the GPU, and the most on the host.
    #[must_use]
    pub fn least(&self) -> StreamingLevel {
        self.0[self.0.len() - 1]
    }

    /// Returns the first level that fits `memory`, or else the last.
    #[must_use]
    pub fn within(&self, memory: ByteSize) -> StreamingLevel {
        self.0[self.0.partition_point(|level| level.need > memory).min(self.0.len() - 1)]
    }

    /// Returns the first level that streams at least these `blocks`, or else the last.
    #[must_use]
    pub fn with_blocks(&self, blocks: usize) -> StreamingLevel {
        self.0.iter().copied().find(|level| level.blocks >= blocks).unwrap_or(self.least())
    }

    /// Returns the level of a job on a GPU with `usable` memory. A job that does not fit it whole leaves
    /// `spare` bytes of them free, if it can.
    #[must_use]
    pub fn on_gpu(&self, usable: ByteSize, spare: ByteSize) -> StreamingLevel {
        if self.resident().need <= usable {
            return self.resident();
        }
        self.within(ByteSize(usable.0.saturating_sub(spare.0)))
    }
}

impl StreamingLevel {
    /// Returns the recipe as this level sizes it. A pass copies its blocks however few tokens it has, so
    /// micro-batches of a step pass together until they can have 2,048 tokens.
    #[must_use]
    pub fn applied_to(&self, model: &ModelSpec, recipe: &Recipe) -> Recipe {
        let mut sized = if self.offloads { recipe.with_offloading(true) } else { recipe.clone() };
        if self.blocks > 0 && may_split(model, recipe) && recipe.vision().is_none() {
            let batching = &mut sized.batching;
            let row = recipe.objective.completions_per_row() * recipe.data.max_length;
            let step_rows = batching.micro_batch * batching.accumulation;
            batching.micro_batch = (LEAST_PASS_TOKENS / row).clamp(batching.micro_batch, step_rows);
        }
        sized.with_streamed_blocks(self.blocks)
    }

    /// Returns a level of [`Streaming`] with the times on a bus of this rate, if one was measured.
    #[must_use]
    pub fn on_bus(self, bytes_per_second: Option<u64>) -> Self {
        let factor = bytes_per_second.map_or(1.0, |rate| BUS_BYTES_PER_SECOND / rate as f64);
        let scaled = |percent: u32| (f64::from(percent) * factor).ceil() as u32;
        Self {
            added_percent: scaled(self.added_percent),
            answers_percent: scaled(self.answers_percent),
            bus_bytes_per_second: bytes_per_second,
            ..self
        }
    }

    /// Returns how many times as long the work takes as with all on the GPU.
    #[must_use]
    pub fn slowdown(&self) -> f64 {
        1.0 + f64::from(self.added_percent) / 100.0
    }

    /// Returns the same for generated answers.
    #[must_use]
    pub fn slowdown_of_answers(&self) -> f64 {
        1.0 + f64::from(self.answers_percent) / 100.0
    }

    /// Describes it for a model with `all` blocks, as in `streams 3 of 40 blocks, locks … and …`.
    #[must_use]
    pub fn describe(&self, all: usize) -> String {
        let time = match self.added_percent {
            percent @ ..100 => format!("{percent} % longer"),
            _ => format!("{:.1} times as long", self.slowdown()),
        };
        let what = match self.blocks {
            0 => "offloads activations".into(),
            blocks => format!("streams {blocks} of {all} blocks"),
        };
        let answers = if self.answers_percent > self.added_percent {
            format!(" (generated answers: {:.0} times as long)", self.slowdown_of_answers())
        } else {
            String::new()
        };
        let bus = match self.bus_bytes_per_second {
            Some(rate) => format!("the measured {:.1} GB/s", rate as f64 / 1e9),
            None => format!("{:.0} GB/s", BUS_BYTES_PER_SECOND / 1e9),
        };
        format!("{what}, locks {}, and takes about {time} at {bus}{answers}", self.host)
    }

    /// Returns it with other streamed blocks, which have these sizes.
    fn with_blocks(self, sizes: &[u64]) -> Self {
        let Streamed { bytes, saved } = Streamed::of(sizes);
        let HostMemory { layers, loading, .. } = self.host;
        let loading = if loading.0 > 0 { loading.0 + layers.0 - bytes } else { 0 };
        Self {
            blocks: sizes.len(),
            need: ByteSize((self.need.0 + self.saved.0).saturating_sub(saved)),
            saved: ByteSize(saved),
            host: HostMemory { layers: ByteSize(bytes), loading: ByteSize(loading), ..self.host },
            ..self
        }
    }

    /// Returns it with the time of its answers, for a model whose blocks have these sizes. A pass of a
    /// decoder is as slow as the reading of all weights.
    fn answering(self, sizes: &[u64]) -> Self {
        let seconds = Streamed::of(sizes).bytes as f64 / MEMORY_BYTES_PER_SECOND;
        Self { answers_percent: percent(self.host.layers.0, seconds), ..self }
    }
}

/// Returns the time of copying `bytes`, in percent of a pass that computes for `seconds`.
fn percent(bytes: u64, seconds: f64) -> u32 {
    (100.0 * bytes as f64 / BUS_BYTES_PER_SECOND / seconds).ceil() as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::known_config;

    const RTX_3080: ByteSize = ByteSize(9480 << 20);

    fn run(name: &str, keys: &str) -> (ModelSpec, Recipe, Option<Streaming>) {
        let text = format!(
            "model_name_or_path: m\ndataset_name: d\nload_in_4bit: true\ndtype: bfloat16\nr: 16\n\
             bnb_4bit_use_double_quant: true\nper_device_train_batch_size: 1\n\
             layer_offloading: true\n{keys}"
        );
        let model = ModelSpec::from_hf_config(&known_config(name).unwrap()).unwrap();
        let recipe = Recipe::read(&text).unwrap().fit_model(&model).unwrap();
        let levels = Streaming::of_run(&model, &recipe, Device::Cuda);
        (model, recipe, levels)
    }

    #[test]
    fn a_level_has_the_estimate_of_its_recipe_and_the_fewest_blocks() {
        for (name, keys) in [("qwen3-32b", "max_length: 2048"), ("qwen3.6-27b", "use_dora: true")] {
            let (model, recipe, levels) = run(name, keys);
            let levels = levels.unwrap();
            let (level, need) = (levels.within(RTX_3080), |level: StreamingLevel| {
                estimate_training(&model, &level.applied_to(&model, &recipe), Device::Cuda).total()
            });
            assert!(need(level) == level.need && level.need <= RTX_3080, "{name}: {level:?}");
            assert!(need(StreamingLevel { blocks: level.blocks - 1, ..level }) > RTX_3080);
            let sized = level.applied_to(&model, &recipe);
            assert_eq!(level.host, estimate_host(&model, &sized, Device::Cuda));
            assert_eq!(levels.within(ByteSize(48 << 30)).applied_to(&model, &recipe), recipe);
        }
    }

    #[test]
    fn short_micro_batches_pass_together_unless_that_changes_what_is_learned() {
        let tokens = |keys: &str| {
            let keys = format!("max_length: 256\ngradient_accumulation_steps: 16\n{keys}");
            let (model, recipe, levels) = run("qwen3-32b", &keys);
            let sized = levels.unwrap().within(RTX_3080).applied_to(&model, &recipe);
            pass_tokens(&model, &sized, Device::Cuda)
        };
        assert_eq!(["", "task: dpo", "lora_dropout: 0.1"].map(tokens), [2048, 2048, 256]);
    }

    #[test]
    fn online_rl_does_not_stream_and_generation_is_slow() {
        let rewards = "rewards: [{expression: completion_ids | sum}]";
        let (model, recipe, levels) = run(
            "qwen3-14b",
            &format!("task: grpo\nnum_generations: 2\ngradient_accumulation_steps: 2\n{rewards}"),
        );
        assert_eq!(levels, None);
        assert!(recipe.unused_streaming_note(&model, Device::Cuda).unwrap().contains("online RL"));
        let answers = Streaming::of_answers(&model, Some(recipe.quantization)).unwrap();
        assert!(answers.least().slowdown() > 40.0 && answers.resident().added_percent == 0);
    }
}
