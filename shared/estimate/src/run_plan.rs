//! Use of the memory that a run gets beyond its estimate, under `gradient_checkpointing: auto`.
//!
//! On a GPU, smaller passes and an embedding in host memory leave more memory for activations, so that
//! less is recomputed. A run never needs either to fit. Estimates and placement therefore do not know of
//! them, and also hold for older trainers, which use neither.

use std::iter::successors;

use fleetune_shared::internal::vision::HasVision;
use fleetune_shared::internal::{HasKeys, HasKind, StreamsBlocks, answers_validation_rows};
use fleetune_shared::recipe::{Batching, CheckpointingLevel, Method};
use fleetune_shared::{
    ByteSize, Device, Estimate, MemoryPlan, ModelSpec, Recipe, sub_batch_tokens,
};

use crate::run::Run;
use crate::stored::Base;
use crate::{estimate_host, estimate_training, estimate_with_plan, pass_tokens, plan_within};

/// Fewest tokens of a pass that is split off: enough for the products to fill a GPU.
pub(crate) const LEAST_PASS_TOKENS: usize = 2048;
/// Tokens that take as long as a further pass does with its launches and its reading of weights. The
/// predictions for Llama-8B on an RTX 3080 give about half of this.
const TOKENS_PER_PASS: f64 = 128.0;

/// How a run uses its memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunPlan {
    /// Activations that each block keeps.
    pub activations: MemoryPlan,
    /// Rows of `max_length` whose tokens a pass has at most, if that splits the micro-batches.
    pub pass_rows: Option<usize>,
    /// Bytes of the embedding if it is in host memory although the recipe does not offload, or else 0.
    pub host_embedding: ByteSize,
}

/// Limits of a [`RunPlan`].
#[derive(Clone, Copy, Debug, Default)]
pub struct PlanLimits {
    /// Memory of the device; `None` for any amount.
    pub budget: Option<ByteSize>,
    /// Host memory that the embedding may lock.
    pub lockable: ByteSize,
    /// Size of the passes.
    pub passes: Passes,
}

/// Source of [`RunPlan::pass_rows`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Passes {
    /// The plan, for a new run.
    #[default]
    Open,
    /// A run that has begun with this value. It decides the order of sums, so it stays.
    Fixed(Option<usize>),
}

impl RunPlan {
    /// Returns the fastest plan within `limits`, or one that recomputes all blocks. Of equally fast plans
    /// it takes the one that changes least.
    #[must_use]
    pub fn fastest(model: &ModelSpec, recipe: &Recipe, device: Device, limits: PlanLimits) -> Self {
        let PlanLimits { budget, lockable, passes } = limits;
        let is_auto = recipe.gradient_checkpointing == CheckpointingLevel::Auto;
        let mut rows = vec![None];
        match passes {
            Passes::Fixed(fixed) if device == Device::Cuda => {
                rows[0] = fixed.filter(|rows| (1..recipe.batching.micro_batch).contains(rows));
            }
            // Each further pass would copy the streamed blocks again.
            Passes::Open if recipe.streamed_blocks() > 0 => {}
            Passes::Open if is_auto && device == Device::Cuda && may_split(model, recipe) => {
                rows.extend(smaller_passes(model, recipe).map(Some));
            }
            Passes::Fixed(_) | Passes::Open => {}
        }
        let embedding = recipe
            .offloaded_by_auto(device)
            .map(|offloaded| estimate_host(model, &offloaded, device).embedding)
            .filter(|bytes| (1..=lockable.0).contains(&bytes.0));
        let base = Base::of(model);
        let timed = |pass_rows, host_embedding: ByteSize| {
            let split = in_passes(recipe, pass_rows);
            let budget = budget.map(|it| ByteSize(it.0.saturating_add(host_embedding.0)));
            let activations = plan_within(model, &split, device, budget);
            let run = Run::new(&base, &split, device).policy;
            // The backward pass of an adapter has as much work as the forward pass.
            let work = 2.0 + run.repeated_work(&activations) as f64 / run.work().max(1) as f64;
            let time = work * (1.0 + TOKENS_PER_PASS / pass_tokens(model, &split, device) as f64);
            let peak = || estimate_with_plan(model, &split, device, &activations).total();
            let exceeds = budget.is_some_and(|budget| peak() > budget);
            (exceeds, time, Self { activations, pass_rows, host_embedding })
        };
        let embeddings = [ByteSize(0)].into_iter().chain(embedding);
        let plans = embeddings.flat_map(|bytes| rows.iter().map(move |rows| timed(*rows, bytes)));
        let best = plans.min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        best.map(|(.., plan)| plan).unwrap_or_default()
    }

    /// Returns the most tokens of a pass that has several rows; `None` if micro-batches pass whole.
    #[must_use]
    pub fn sub_batch_tokens(&self, recipe: &Recipe, device: Device) -> Option<usize> {
        let row = recipe.objective.completions_per_row() * recipe.data.max_length;
        self.pass_rows.map(|rows| rows * row).or(sub_batch_tokens(recipe, device))
    }

    /// Returns the computed tokens of the largest pass that [`Self::estimate`] covers.
    #[must_use]
    pub fn pass_tokens(&self, model: &ModelSpec, recipe: &Recipe, device: Device) -> usize {
        pass_tokens(model, &in_passes(recipe, self.pass_rows), device)
    }

    /// Estimates the peak of a run of `recipe` under this plan.
    #[must_use]
    pub fn estimate(&self, model: &ModelSpec, recipe: &Recipe, device: Device) -> Estimate {
        let split = in_passes(recipe, self.pass_rows);
        let training = estimate_with_plan(model, &split, device, &self.activations);
        // The decoder of `eval_tasks` grows into the estimate of whole micro-batches.
        let answering = (self.pass_rows.is_some() && answers_validation_rows(recipe))
            .then(|| estimate_training(model, recipe, device));
        self.on_device(answering.filter(|it| it.total() > training.total()).unwrap_or(training))
    }

    /// Takes what this plan keeps in host memory out of an estimate that does not know the plan.
    #[must_use]
    pub fn on_device(&self, estimate: Estimate) -> Estimate {
        Estimate { weights: ByteSize(estimate.weights.0 - self.host_embedding.0), ..estimate }
    }
}

/// Returns whether the division of a step into passes may change more than the rounding.
#[must_use]
pub fn depends_on_passes(model: &ModelSpec, recipe: &Recipe) -> bool {
    // A continued adapter brings its own dropout.
    let unknown = recipe.init_adapter.is_some() && recipe.keys().lora_dropout.is_none();
    let drops = matches!(&recipe.method, Method::Lora(lora) if lora.dropout > 0.0 || unknown);
    has_terms_per_pass(model, recipe, drops)
}

/// Returns the same as [`depends_on_passes`] once it is known whether the adapter `drops` inputs.
#[must_use]
pub fn has_terms_per_pass(model: &ModelSpec, recipe: &Recipe, drops: bool) -> bool {
    // Noise is drawn, and experts are balanced, for each pass.
    drops && !recipe.objective.disables_dropout()
        || recipe.neftune_noise_alpha.is_some()
        || recipe.balancing_weight(model).is_some()
}

/// Returns whether the estimate of a pass holds for any rows with as many tokens. Pairs can have more
/// images than it assumes, if they are short or borrow another pair's prompt.
#[must_use]
pub fn is_bounded_by_tokens(recipe: &Recipe) -> bool {
    recipe.vision().is_none() || recipe.objective.completions_per_row() == 1
}

/// Returns whether smaller passes change nothing but the rounding, and their estimate is an upper bound.
pub(crate) fn may_split(model: &ModelSpec, recipe: &Recipe) -> bool {
    let reads_rows = recipe.objective.online().is_none() && !recipe.kind().is_scripted();
    reads_rows
        && is_bounded_by_tokens(recipe)
        && !depends_on_passes(model, recipe)
        && sub_batch_tokens(recipe, Device::Cpu).is_some()
}

/// Iterates over the halves of the micro-batch that fill a GPU, and that fit wherever the whole does. Not
/// all do, because they keep all gradients beside the activations.
fn smaller_passes(model: &ModelSpec, recipe: &Recipe) -> impl Iterator<Item = usize> {
    let least = |recipe: &Recipe| estimate_training(model, recipe, Device::Cuda).total();
    let whole = least(recipe);
    let half = |rows: &usize| (*rows > 1).then(|| rows.div_ceil(2));
    successors(half(&recipe.batching.micro_batch), half).filter(move |rows| {
        let split = in_passes(recipe, Some(*rows));
        pass_tokens(model, &split, Device::Cuda) >= LEAST_PASS_TOKENS && least(&split) <= whole
    })
}

/// Returns a recipe whose micro-batches are the passes of `recipe`, for estimates.
fn in_passes(recipe: &Recipe, pass_rows: Option<usize>) -> Recipe {
    let mut split = recipe.clone();
    if let Some(rows) = pass_rows {
        let Batching { micro_batch, accumulation } = recipe.batching;
        let accumulation = accumulation * micro_batch.div_ceil(rows);
        split.batching = Batching { micro_batch: rows, accumulation };
    }
    split
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::known_config;

    /// Free memory of an RTX 3080 in `bench/gpu/predict`.
    const RTX_3080: ByteSize = ByteSize((9875 << 20) - 68 * 1536 * 2200);
    const ON_RTX_3080: PlanLimits =
        PlanLimits { budget: Some(RTX_3080), lockable: ByteSize(4 << 30), passes: Passes::Open };

    /// Returns QLoRA of Llama-3.1-8B on `rows` rows of `length` tokens.
    fn qlora(rows: usize, length: usize, keys: &str) -> (ModelSpec, Recipe) {
        let text = format!(
            "model_name_or_path: m\ndataset_name: d\nload_in_4bit: true\ndtype: bfloat16\nr: 16\n\
             bnb_4bit_use_double_quant: true\ntarget_modules: all-linear\nmax_length: {length}\n\
             per_device_train_batch_size: {rows}\n{keys}"
        );
        let model = ModelSpec::from_hf_config(&known_config("llama-3.1-8b").unwrap()).unwrap();
        (model, Recipe::read(&text).unwrap())
    }

    fn planned(keys: &str, limits: PlanLimits) -> RunPlan {
        let (model, recipe) = qlora(2, 2048, keys);
        RunPlan::fastest(&model, &recipe, Device::Cuda, limits)
    }

    #[test]
    fn qlora_of_8b_keeps_13_blocks_on_an_rtx_3080() {
        let activations = MemoryPlan { everything: 13, all_but_gates: 1 };
        let host_embedding = ByteSize(2 * 128_256 * 4096);
        let plan = planned("", ON_RTX_3080);
        assert_eq!(plan, RunPlan { activations, pass_rows: Some(1), host_embedding });
        assert_eq!(plan.sub_batch_tokens(&qlora(2, 2048, "").1, Device::Cuda), Some(2048));
    }

    #[test]
    fn a_run_that_recomputes_nothing_changes_nothing() {
        for budget in [None, Some(ByteSize(22 << 30))] {
            let plan = planned("", PlanLimits { budget, ..ON_RTX_3080 });
            assert_eq!((plan.pass_rows, plan.host_embedding), (None, ByteSize(0)));
            assert!(plan.activations.everything >= 32);
        }
    }

    #[test]
    fn a_plan_that_fits_comes_before_a_faster_one() {
        let (model, recipe) = qlora(2, 2048, "");
        let least = estimate_training(&model, &in_passes(&recipe, Some(1)), Device::Cuda).total();
        let limits = PlanLimits { budget: Some(least), ..PlanLimits::default() };
        assert_eq!(planned("", limits).pass_rows, Some(1));
    }

    #[test]
    fn passes_stay_whole_if_they_would_change_what_is_learned() {
        let split = |keys| planned(keys, ON_RTX_3080).pass_rows.is_some();
        for keys in [
            "lora_dropout: 0.05",
            "init_adapter: a",
            "neftune_noise_alpha: 5",
            "task: kto",
            "task: grpo\nnum_generations: 2\nrewards: [{expression: completion_ids | sum}]",
            "gradient_checkpointing: block",
        ] {
            assert!(!split(keys), "{keys}");
        }
        assert!(split("init_adapter: a\nlora_dropout: 0"));
    }

    #[test]
    fn a_resumed_run_keeps_its_passes() {
        for (fixed, expected) in
            [(None, None), (Some(1), Some(1)), (Some(2), None), (Some(0), None)]
        {
            for budget in [None, Some(RTX_3080)] {
                let limits = PlanLimits { budget, passes: Passes::Fixed(fixed), ..ON_RTX_3080 };
                assert_eq!(planned("", limits).pass_rows, expected);
                assert_eq!(planned("gradient_checkpointing: block", limits).pass_rows, expected);
            }
        }
    }

    #[test]
    fn the_embedding_moves_only_if_it_may() {
        let moves = |keys, lockable| {
            let limits = PlanLimits { lockable: ByteSize(lockable), ..ON_RTX_3080 };
            planned(keys, limits).host_embedding.0 > 0
        };
        assert!(moves("", 1 << 30) && moves("lora_dropout: 0.05", 1 << 30));
        assert!(!moves("", 1 << 29) && !moves("activation_offloading: false", 1 << 30));
        // The recipe's own estimate has moved it already.
        assert!(!moves("activation_offloading: true", 1 << 30));
    }

    #[test]
    #[ignore = "slow"]
    fn every_plan_fits_its_budget_and_fills_the_gpu() {
        for (rows, length, keys) in [(7, 512, ""), (16, 512, ""), (3, 1024, "task: dpo")] {
            let (model, recipe) = qlora(rows, length, keys);
            let least = estimate_training(&model, &recipe, Device::Cuda).total();
            for more in [0, 1 << 30, 5 << 30] {
                let budget = ByteSize(least.0 + more);
                let limits = PlanLimits { budget: Some(budget), ..ON_RTX_3080 };
                let plan = RunPlan::fastest(&model, &recipe, Device::Cuda, limits);
                assert!(plan.estimate(&model, &recipe, Device::Cuda).total() <= budget, "{plan:?}");
                assert!(plan.sub_batch_tokens(&recipe, Device::Cuda).unwrap() >= LEAST_PASS_TOKENS);
                let on_cpu = RunPlan::fastest(&model, &recipe, Device::Cpu, limits);
                assert_eq!((on_cpu.pass_rows, on_cpu.host_embedding), (None, ByteSize(0)));
            }
        }
    }
}
