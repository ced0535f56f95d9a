//! Use of a run's memory under `gradient_checkpointing: auto`.
//!
//! On a GPU, smaller passes and an embedding in host memory leave more memory for activations, so that
//! less is recomputed. A run on the rows of a data set never needs either to fit. Its estimate and its
//! placement therefore do not know of them.
//!
//! A micro-batch of online RL has whole groups of answers, and is often too large for any GPU. So the
//! estimate of such a run counts its [`finest_division`]. A run with fixed sizes needs [`estimate_undivided`].

use std::iter::successors;

use fleetune_shared::recipe::{CheckpointingLevel, Method};
use fleetune_shared::sample_answers::answers_validation_rows;
use fleetune_shared::{
    ByteSize, Device, Estimate, JobSpec, MemoryPlan, ModelSpec, Recipe, sub_batch_tokens,
};

use crate::base_size::Base;
use crate::int8::Int8Use;
use crate::plan::plan_of_run;
use crate::run::{Division, Run};
use crate::training::Batch;
use crate::{HostMemory, estimate_host, estimate_training, estimate_with_plan};

/// Fewest tokens of a pass that is split off: enough for the products to fill a GPU.
pub(crate) const LEAST_PASS_TOKENS: usize = 2048;
/// Tokens that take as long as a further pass does with its launches and its reading of weights. The
/// predictions for Llama-8B on an RTX 3080 give about half of this.
const TOKENS_PER_PASS: f64 = 128.0;
/// Answers that a rollout must be able to decode at a time, unless its recipe has `max_num_seqs`. Each
/// decoding pass reads all weights, so fewer answers would take most of a run's time.
const LEAST_ROLLOUT_ANSWERS: usize = 8;

/// How a run uses its memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunPlan {
    /// Activations that each block keeps.
    pub activations: MemoryPlan,
    /// Rows of `max_length` whose tokens a pass has at most, if that splits the micro-batches.
    pub pass_rows: Option<usize>,
    /// Bytes of the embedding if it is in host memory although the recipe does not offload, or else 0.
    pub host_embedding: ByteSize,
    /// Whether the run multiplies in INT8. The other fields make room for that, and never decide it.
    pub int8: Int8Use,
}

/// Limits of a [`RunPlan`].
#[derive(Clone, Copy, Debug, Default)]
pub struct PlanLimits {
    /// Memory of the device; `None` for any amount.
    pub budget: Option<ByteSize>,
    /// Host memory that the plan may lock beyond [`least_host`], for the embedding.
    pub lockable: ByteSize,
    /// Size of the passes.
    pub passes: Passes,
    /// Compute capability of the GPU; `None` for the CPU or any recent GPU.
    pub capability: Option<(u32, u32)>,
}

/// Source of [`RunPlan::pass_rows`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Passes {
    /// The plan, for a new run.
    #[default]
    Open,
    /// A run that has begun with this value. It decides the order of sums, so it stays.
    Fixed(Option<usize>),
    /// The same, but online RL takes smaller passes if the budget does not hold this value. Its
    /// estimate promises no more.
    AtMost(Option<usize>),
}

impl Passes {
    /// Returns the values of [`RunPlan::pass_rows`] that a plan can have, from the largest passes.
    fn choices(self, model: &ModelSpec, recipe: &Recipe, device: Device) -> Vec<Option<usize>> {
        let (first, may_shrink) = match self {
            Self::Open => (None, true),
            Self::Fixed(rows) => (rows, false),
            Self::AtMost(rows) => (rows, learns_online(recipe)),
        };
        let whole = recipe.batching.micro_batch;
        let first = first.filter(|rows| device == Device::Cuda && (1..whole).contains(rows));
        let mut choices = vec![first];
        if may_shrink && splits_by_memory(model, recipe, device) {
            let smaller = smaller_passes(model, recipe).into_iter();
            choices.extend(smaller.filter(|rows| *rows < first.unwrap_or(whole)).map(Some));
        }
        choices
    }
}

impl RunPlan {
    /// Returns the fastest plan within `limits`, or one that recomputes all blocks. Of equally fast plans
    /// it takes the one that changes least.
    #[must_use]
    pub fn fastest(model: &ModelSpec, recipe: &Recipe, device: Device, limits: PlanLimits) -> Self {
        let PlanLimits { budget, lockable, passes, capability } = limits;
        let int8 = Int8Use::within(model, recipe, (device, capability), budget);
        let embedding = recipe
            .offloaded_by_auto(device)
            .map(|offloaded| estimate_host(model, &offloaded, device).embedding)
            .filter(|bytes| (1..=lockable.0).contains(&bytes.0));
        let (base, mut rows) = (Base::of(model), passes.choices(model, recipe, device));
        if passes == Passes::Open && learns_online(recipe) && recipe.offloads(device) {
            // Larger passes lock more, which neither a fleet nor the driver may allow.
            let most = least_host(model, recipe, device).locked().0;
            let host =
                |pass_rows| Self { pass_rows, ..Self::default() }.host(model, recipe, device);
            rows.retain(|rows| host(*rows).locked().0 <= most);
        }
        let mut plans = Vec::new();
        for host_embedding in [ByteSize(0)].into_iter().chain(embedding) {
            let budget = budget.map(|it| ByteSize(it.0.saturating_add(host_embedding.0)));
            for &pass_rows in &rows {
                let run = Run::divided(&base, recipe, device, division(recipe, device, pass_rows))
                    .with_int8(int8.is_in_effect());
                let activations = plan_of_run(&run, model, recipe, budget);
                let peak = run.peak(&activations).total();
                let exceeds = budget.is_some_and(|budget| peak > budget);
                // With short prompts, online RL can fit although no plan does.
                let has_fewest = !learns_online(recipe) || rows.last() == Some(&pass_rows);
                let is_kept = passes == Passes::Open || pass_rows == rows[0];
                let rank = (exceeds, if exceeds { !has_fewest } else { !is_kept });
                let time = time_per_token(&run, model, recipe, &activations);
                plans.push((rank, time, Self { activations, pass_rows, host_embedding, int8 }));
            }
        }
        let best = plans.into_iter().min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        best.map(|(.., plan)| plan).unwrap_or_default()
    }

    /// Returns the most tokens of a pass that has several rows; `None` if micro-batches pass whole.
    #[must_use]
    pub fn sub_batch_tokens(&self, recipe: &Recipe, device: Device) -> Option<usize> {
        self.pass_rows.map(|rows| rows * row_tokens(recipe)).or(sub_batch_tokens(recipe, device))
    }

    /// Returns the computed tokens of the largest pass that [`Self::estimate`] covers.
    #[must_use]
    pub fn pass_tokens(&self, model: &ModelSpec, recipe: &Recipe, device: Device) -> usize {
        Batch::largest(model, recipe, self.sub_batch_tokens(recipe, device)).tokens
    }

    /// Estimates the peak of a run of `recipe` under this plan. A rollout can grow beyond it into the
    /// run's memory, see [`RunDecoders`](crate::RunDecoders).
    #[must_use]
    pub fn estimate(&self, model: &ModelSpec, recipe: &Recipe, device: Device) -> Estimate {
        let (base, division) = (Base::of(model), division(recipe, device, self.pass_rows));
        let run = Run::divided(&base, recipe, device, division).with_int8(self.int8.is_in_effect());
        let training = run.peak(&self.activations);
        // The decoder of `eval_tasks` grows into the estimate of whole micro-batches.
        let answering = (self.pass_rows.is_some() && answers_validation_rows(recipe))
            .then(|| estimate_training(model, recipe, device));
        self.on_device(answering.filter(|it| it.total() > training.total()).unwrap_or(training))
    }

    /// Estimates the most host memory that the keys of `recipe` lock with the passes of this plan.
    #[must_use]
    pub fn host(&self, model: &ModelSpec, recipe: &Recipe, device: Device) -> HostMemory {
        let rows = self.pass_rows.filter(|_| learns_online(recipe));
        host_of_division(model, recipe, device, division(recipe, device, rows))
    }

    /// Takes what this plan keeps in host memory out of an estimate that does not know the plan.
    #[must_use]
    pub fn on_device(&self, estimate: Estimate) -> Estimate {
        Estimate { weights: ByteSize(estimate.weights.0 - self.host_embedding.0), ..estimate }
    }
}

/// Estimates the minimum of a run that has the micro-batches and rollouts of its recipe.
#[must_use]
pub fn estimate_undivided(model: &ModelSpec, recipe: &Recipe, device: Device) -> Estimate {
    estimate_with_plan(model, recipe, device, &MemoryPlan::uniform(recipe.gradient_checkpointing))
}

/// Returns a job of online RL with the estimate for whole passes on a GPU, which some stored jobs have;
/// `None` if the job has that estimate already.
fn with_undivided_estimate(spec: &JobSpec) -> Option<JobSpec> {
    let recipe = spec.recipe().filter(|recipe| learns_online(recipe))?;
    let stated = spec.vram_bytes_needed(Device::Cuda)?;
    let undivided = estimate_undivided(&spec.model, recipe, Device::Cuda);
    let least = estimate_training(&spec.model, recipe, Device::Cuda).total();
    // The estimate of an older version can differ a little from today's undivided one.
    let is_divided = least < undivided.total() && stated.0 < least.0.midpoint(undivided.total().0);
    is_divided.then(|| {
        let mut spec = spec.clone();
        spec.estimates.insert(Device::Cuda, undivided);
        spec
    })
}

/// Estimates the host memory without which a run cannot start. Online RL counts its smallest passes.
#[must_use]
pub fn least_host(model: &ModelSpec, recipe: &Recipe, device: Device) -> HostMemory {
    host_of_division(model, recipe, device, finest_division(model, recipe, device))
}

/// Estimates the host memory that a job must be able to lock; `None` if it has no recipe. A job with the
/// undivided estimate counts whole micro-batches.
#[must_use]
pub fn host_of_job(spec: &JobSpec, device: Device) -> Option<HostMemory> {
    let recipe = spec.recipe()?;
    let is_divided = recipe.offloads(device) && with_undivided_estimate(spec).is_some();
    let estimate = if is_divided { least_host } else { estimate_host };
    Some(estimate(&spec.model, recipe, device))
}

fn host_of_division(
    model: &ModelSpec,
    recipe: &Recipe,
    device: Device,
    division: Division,
) -> HostMemory {
    if division.pass_tokens.is_none() || !recipe.offloads(device) {
        return estimate_host(model, recipe, device);
    }
    Run::divided(&Base::of(model), recipe, device, division).host()
}

/// Returns whether the division of a step into passes may change more than the rounding.
#[must_use]
pub fn depends_on_passes(model: &ModelSpec, recipe: &Recipe) -> bool {
    // A continued adapter brings its own dropout.
    let unknown = recipe.init_adapter.is_some() && recipe.keys().lora_dropout.is_none();
    let drops = matches!(&recipe.method, Method::Lora(lora) if lora.dropout > 0.0 || unknown);
    has_terms_per_pass(model, recipe, drops)
}

/// Returns the most GPUs among which a step can be divided: its rows, or its passes if those stay whole.
#[must_use]
pub fn step_gpus_max(model: &ModelSpec, recipe: &Recipe, device: Device) -> usize {
    // If a continued adapter brings dropout, the run gives back the GPUs that it cannot use.
    let drops = matches!(&recipe.method, Method::Lora(lora) if lora.dropout > 0.0);
    let (rows, micro_batches) = (recipe.batching.micro_batch, recipe.batching.accumulation);
    if !recipe.objective.couples_rows() && !has_terms_per_pass(model, recipe, drops) {
        return rows * micro_batches;
    }
    let rows_of_pass = |tokens: usize| (tokens / row_tokens(recipe)).max(1);
    sub_batch_tokens(recipe, device).map_or(1, |it| rows.div_ceil(rows_of_pass(it))) * micro_batches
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
    !recipe.kind().is_scripted()
        && !recipe.kind().makes_rows()
        && is_bounded_by_tokens(recipe)
        && !depends_on_passes(model, recipe)
        && sub_batch_tokens(recipe, Device::Cpu).is_some()
}

/// Returns the smallest passes and rollouts that a run takes in order to fit.
pub(crate) fn finest_division(model: &ModelSpec, recipe: &Recipe, device: Device) -> Division {
    let splits = learns_online(recipe) && splits_by_memory(model, recipe, device);
    // Whole rows would make the estimate rise and fall with `max_length`.
    let pass_tokens = splits.then(|| LEAST_PASS_TOKENS.max(row_tokens(recipe)));
    Division { pass_tokens, ..division(recipe, device, None) }
}

/// Returns the division with passes of `pass_rows`, and with the smallest rollout.
fn division(recipe: &Recipe, device: Device, pass_rows: Option<usize>) -> Division {
    let shrinks = follows_memory(recipe, device) && recipe.keys().max_num_seqs.is_none();
    Division {
        pass_tokens: pass_rows.map(|rows| rows * row_tokens(recipe)),
        rollout_answers: shrinks.then_some(LEAST_ROLLOUT_ANSWERS),
    }
}

fn learns_online(recipe: &Recipe) -> bool {
    recipe.objective.online().is_some() && !recipe.kind().makes_rows()
}

fn follows_memory(recipe: &Recipe, device: Device) -> bool {
    device == Device::Cuda && recipe.gradient_checkpointing == CheckpointingLevel::Auto
}

/// Returns whether the memory of a run decides the size of its passes.
fn splits_by_memory(model: &ModelSpec, recipe: &Recipe, device: Device) -> bool {
    // Each further pass would copy the streamed blocks again.
    follows_memory(recipe, device) && recipe.streamed_blocks() == 0 && may_split(model, recipe)
}

/// Returns the most tokens of a row that `per_device_train_batch_size` counts.
#[must_use]
pub fn row_tokens(recipe: &Recipe) -> usize {
    recipe.objective.completions_per_row() * recipe.data.max_length
}

/// Returns the rows of the passes that a micro-batch can be split into, from the largest.
fn smaller_passes(model: &ModelSpec, recipe: &Recipe) -> Vec<usize> {
    let whole = recipe.batching.micro_batch;
    let halves = successors(Some(whole), |rows| (*rows > 1).then(|| rows.div_ceil(2))).skip(1);
    if learns_online(recipe) {
        // The last size is within the finest division.
        let fewest = (LEAST_PASS_TOKENS / row_tokens(recipe)).max(1);
        return halves.filter(|rows| *rows > fewest).chain([fewest]).collect();
    }
    // Halves must fill a GPU, and fit wherever the whole does. Not all do, because they keep all
    // gradients beside the activations.
    let (base, plan) = (Base::of(model), MemoryPlan::uniform(recipe.gradient_checkpointing));
    let estimate = estimate_undivided(model, recipe, Device::Cuda).total();
    let useful = halves.filter(|rows| {
        let division = division(recipe, Device::Cuda, Some(*rows));
        let run = Run::divided(&base, recipe, Device::Cuda, division);
        run.policy.pass_tokens() >= LEAST_PASS_TOKENS && run.peak(&plan).total() <= estimate
    });
    useful.collect()
}

/// Returns the time of training on a token, in forward passes over it.
fn time_per_token(
    run: &Run<'_>,
    model: &ModelSpec,
    recipe: &Recipe,
    activations: &MemoryPlan,
) -> f64 {
    let policy = &run.policy;
    // The backward pass of an adapter has as much work as the forward pass.
    let work = 2.0 + policy.repeated_work(activations) as f64 / policy.work().max(1) as f64;
    // Each pass over a part of a group computes the group's prompt again.
    let online = recipe.objective.online().filter(|_| model.shares_prefixes());
    let repeated = online.map_or(0, |online| {
        recipe.data.max_length.saturating_sub(online.generation.max_completion_length)
    });
    let tokens = policy.pass_tokens();
    work * (tokens as f64 + TOKENS_PER_PASS) / tokens.saturating_sub(repeated).max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::known_config;

    /// Free memory of an RTX 3080 in `bench/gpu/predict`.
    const RTX_3080: ByteSize = ByteSize((9875 << 20) - 68 * 1536 * 2200);
    const ON_RTX_3080: PlanLimits = PlanLimits {
        budget: Some(RTX_3080),
        lockable: ByteSize(4 << 30),
        passes: Passes::Open,
        capability: Some((8, 6)),
    };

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
        assert_eq!(
            plan,
            RunPlan { activations, pass_rows: Some(1), host_embedding, ..RunPlan::default() }
        );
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
        let activations = MemoryPlan::uniform(CheckpointingLevel::Block);
        let split = RunPlan { activations, pass_rows: Some(1), ..RunPlan::default() };
        let least = split.estimate(&model, &recipe, Device::Cuda).total();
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

    /// Returns online RL on 32 rows of a micro-batch, as in the guide, with answers of 512 tokens.
    fn online(length: usize, keys: &str) -> (ModelSpec, Recipe) {
        let common = "rewards: [{expression: completion_ids | sum}]\nmax_completion_length: 512";
        qlora(32, length, &format!("{common}\n{keys}"))
    }

    fn least_online(length: usize, keys: &str) -> ByteSize {
        let (model, recipe) = online(length, keys);
        estimate_training(&model, &recipe, Device::Cuda).total()
    }

    #[test]
    fn online_rl_of_8b_fits_an_rtx_3080_if_it_may_be_divided() {
        for keys in [
            "task: grpo",
            "task: grpo\nbeta: 0.04\ngradient_accumulation_steps: 8",
            "task: rloo",
            "task: online_dpo",
        ] {
            assert!(least_online(576, keys) <= RTX_3080, "{keys}");
        }
        for keys in [
            "loss_type: bnpo",
            "top_entropy_quantile: 0.2",
            "lora_dropout: 0.05",
            "gradient_checkpointing: block",
            "max_num_seqs: 64\ngradient_accumulation_steps: 2",
        ] {
            assert!(least_online(576, &format!("task: grpo\n{keys}")) > RTX_3080, "{keys}");
        }
    }

    fn job((model, recipe): (ModelSpec, Recipe)) -> JobSpec {
        let work = fleetune_shared::Work::Train { recipe: Box::new(recipe) };
        let estimates = crate::estimate_work(&work, &model);
        JobSpec { estimates, ..JobSpec::new("job".into(), work, Vec::new(), model) }
    }

    #[test]
    fn an_older_estimate_that_is_a_little_lower_counts_as_undivided() {
        let mut stored = with_undivided_estimate(&job(online(576, "task: grpo"))).unwrap();
        stored.estimates.get_mut(&Device::Cuda).unwrap().activations.0 -= 1;
        assert!(with_undivided_estimate(&stored).is_none());
    }

    const OFFLOADING: &str = "task: grpo\nactivation_offloading: true";

    #[test]
    fn only_a_divided_job_counts_the_host_memory_of_its_smallest_passes() {
        let (model, recipe) = online(4096, OFFLOADING);
        let whole = estimate_host(&model, &recipe, Device::Cuda);
        let divided = job((model, recipe));
        let least = host_of_job(&divided, Device::Cuda).unwrap();
        // Each of 32 blocks keeps one row of 4,096 tokens in f32.
        assert_eq!(least.activations, ByteSize(2 << 30));
        assert!(whole.activations > ByteSize(8 << 30));
        let undivided = with_undivided_estimate(&divided).unwrap();
        assert_eq!(host_of_job(&undivided, Device::Cuda), Some(whole));
    }

    #[test]
    #[ignore = "slow"]
    fn a_new_run_that_offloads_locks_what_placement_has_counted() {
        let (model, recipe) = online(4096, OFFLOADING);
        let least = least_host(&model, &recipe, Device::Cuda).locked().0;
        let limits = PlanLimits { lockable: ByteSize(64 << 30), ..PlanLimits::default() };
        let plan = RunPlan::fastest(&model, &recipe, Device::Cuda, limits);
        assert_eq!(plan.host(&model, &recipe, Device::Cuda).locked().0, least);
        assert_eq!(plan.pass_rows, Some(1));
        let resumed = PlanLimits { passes: Passes::AtMost(None), ..PlanLimits::default() };
        assert_eq!(RunPlan::fastest(&model, &recipe, Device::Cuda, resumed).pass_rows, None);
    }

    #[test]
    fn longer_prompts_never_need_less() {
        let needs = [576, 682, 683, 1024, 1025, 2047, 2048, 3000];
        assert!(needs.map(|length| least_online(length, "task: grpo")).is_sorted());
    }

    #[test]
    #[ignore = "slow"]
    fn resumed_online_rl_keeps_its_passes_while_they_fit() {
        let (model, recipe) = online(576, "task: grpo");
        let least = least_online(576, "task: grpo");
        for (passes, budget, expected) in [
            (Passes::Open, ByteSize(0), Some(3)),
            (Passes::AtMost(None), ByteSize(24 << 30), None),
            (Passes::AtMost(Some(8)), ByteSize(12 << 30), Some(8)),
            (Passes::AtMost(Some(3)), ByteSize(80 << 30), Some(3)),
            (Passes::AtMost(Some(8)), least, Some(3)),
            (Passes::AtMost(None), least, Some(3)),
            (Passes::Fixed(None), least, None),
        ] {
            let limits =
                PlanLimits { budget: Some(budget), lockable: ByteSize(0), passes, ..ON_RTX_3080 };
            let plan = RunPlan::fastest(&model, &recipe, Device::Cuda, limits);
            assert_eq!(plan.pass_rows, expected, "{passes:?} in {budget}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn passes_and_rollouts_of_online_rl_fit_wherever_its_estimate_does() {
        for task in ["grpo", "rloo", "online_dpo", "ppo"] {
            for (length, more) in [(576, 0), (576, 1 << 30), (1100, 0), (4096, 0), (4096, 3 << 30)]
            {
                let (model, recipe) = online(length, &format!("task: {task}"));
                let least = estimate_training(&model, &recipe, Device::Cuda).total();
                let budget = Some(ByteSize(least.0 + more));
                let limits = PlanLimits { budget, ..PlanLimits::default() };
                let plan = RunPlan::fastest(&model, &recipe, Device::Cuda, limits);
                let decoders = crate::RunDecoders::new(&model, &recipe, Device::Cuda, budget);
                let generation = recipe.objective.online().unwrap().generation;
                let rollout = decoders.rollout(&generation, length - 512);
                for phase in
                    [plan.estimate(&model, &recipe, Device::Cuda), decoders.estimate(&rollout)]
                {
                    assert!(Some(phase.total()) <= budget, "{task}, {length}: {plan:?}");
                }
                assert!(
                    rollout.sequences >= LEAST_ROLLOUT_ANSWERS,
                    "{task}, {length}: {rollout:?}"
                );
            }
        }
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
