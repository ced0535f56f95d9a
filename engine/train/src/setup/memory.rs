//! What a run keeps on its device, and what in host memory.

use fleetune_compute::gpu::driver::is_refused_lock;
use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::{self, DType, Tensor};
use fleetune_estimate::advice::streaming_advice_within;
use fleetune_estimate::run_plan::{Passes, PlanLimits, RunPlan, estimate_undivided, least_host};
use fleetune_estimate::{HostMemory, Sizer, estimate_training};
use fleetune_model::Model;
use fleetune_shared::recipe::CheckpointingLevel;
use fleetune_shared::sample_answers::answers_validation_rows;
use fleetune_shared::{ByteSize, Device, ModelSpec, Recipe, TrainOrder, TrainerEvent};

use super::data::TrainingData;
use super::rollout_plan::largest_rollout;
use crate::checkpoint::Inputs;
use crate::continued_size::ContinuedSize;
use crate::locked_memory::{explain_refused_lock, lack_of_host_memory, require_host_memory};
use crate::tasks::TaskSizing;
use crate::{Observer, Result, host_memory, streaming};

/// The embedding may take one in so many bytes of the available host memory, if that only saves time.
const SPARE_HOST_SHARE: u64 = 4;

/// Returns `recipe` with a method of the size of the order's `init_adapter`. Its written keys stay, since
/// they decide whether passes may be split.
pub(super) fn with_continued_size(
    recipe: &Recipe,
    spec: &ModelSpec,
    order: &TrainOrder,
    observer: &mut dyn Observer,
) -> Recipe {
    let mut recipe = recipe.clone();
    if let Some(folder) = &order.init_adapter {
        let sizer = Sizer::Fleetune { model: Box::new(spec.clone()), device: order.device };
        let continued = ContinuedSize::of(&sizer, &recipe, folder);
        recipe.method = continued.recipe.method;
        if let Some(message) = continued.note {
            observer.event(TrainerEvent::Log { message });
        }
    }
    recipe
}

/// Returns the passes of a new run, or of one that resumes with the `earlier` inputs.
pub(super) fn passes(order: &TrainOrder, earlier: Option<&Inputs>) -> Passes {
    let Some(then) = earlier else { return Passes::Open };
    match then.rollouts {
        Some(sizes) => Passes::AtMost(sizes.pass_rows),
        // A job that continues online RL of an older version is placed by the estimate of this one.
        None if order.memory_bytes_budget.is_some() => Passes::AtMost(then.pass_rows),
        None => Passes::Fixed(then.pass_rows),
    }
}

/// Plans activation checkpointing for the order's memory, or else for the free memory of the GPU.
/// Logs the plan if the recipe leaves the choice open. Also returns the recipe as it is sized, which
/// offloads if `auto` needs that, and that memory.
pub(super) fn plan(
    recipe: &Recipe,
    spec: &ModelSpec,
    order: &TrainOrder,
    passes: Passes,
    ops: &dyn Backend,
    observer: &mut dyn Observer,
) -> Result<(Recipe, RunPlan, Option<ByteSize>)> {
    // The estimate counts the driver's memory, which is already taken. That leaves a margin.
    let free = if order.memory_bytes_limit.is_none() { ops.free_memory()? } else { None };
    let limit = order.memory_bytes_budget.or(order.memory_bytes_limit).or(free);
    let (recipe, plan) = plan_under(limit, recipe, spec, order, passes, ops, observer)?;
    if let Some(free) = free {
        let sizing =
            TaskSizing { spec, recipe: &recipe, device: order.device, memory: limit, plan };
        let sampling = largest_rollout(sizing).unwrap_or_default().total();
        let estimate = plan.estimate(spec, &recipe, order.device).total().max(sampling);
        // With short rows a run can fit although its estimate does not.
        ops.preallocate(estimate.min(free).0)?;
    }
    Ok((recipe, plan, limit))
}

/// Computes [`plan`] for the memory `limit`, and allocates nothing.
pub(super) fn plan_under(
    limit: Option<ByteSize>,
    recipe: &Recipe,
    spec: &ModelSpec,
    order: &TrainOrder,
    passes: Passes,
    ops: &dyn Backend,
    observer: &mut dyn Observer,
) -> Result<(Recipe, RunPlan)> {
    let level = streaming::level_of_run(spec, recipe, order.device, limit, observer);
    let mut recipe = level.applied_to(spec, recipe);
    let (device, mut log) = (order.device, |message| observer.event(TrainerEvent::Log { message }));
    require_host_memory(&least_host(spec, &recipe, device))?;
    if order.memory_bytes_budget.is_none()
        && let Some(offloaded) =
            limit.and_then(|it| offloaded_for(it, spec, &recipe, device, passes))
    {
        match lack_of_host_memory(&least_host(spec, &offloaded, device))? {
            None => recipe = offloaded,
            Some(lack) => {
                log(format!("rows of max_length do not fit the GPU; activation_offloading {lack}"));
            }
        }
    }
    let least = least_host(spec, &recipe, device);
    let limits = PlanLimits {
        budget: limit,
        lockable: spare_host_memory(order, least)?,
        passes,
        capability: capability(ops),
    };
    let mut plan = RunPlan::fastest(spec, &recipe, device, limits);
    // Resumed online RL can have larger passes than this machine can lock.
    let host = plan.host(spec, &recipe, device);
    if host.locked() > least.locked() {
        if matches!(passes, Passes::Fixed(_)) {
            require_host_memory(&host)?;
        } else if lack_of_host_memory(&host)?.is_some() {
            let limits = PlanLimits { passes: Passes::Open, ..limits };
            plan = RunPlan::fastest(spec, &recipe, device, limits);
        }
    }
    let estimate = plan.estimate(spec, &recipe, device).total();
    if recipe.gradient_checkpointing == CheckpointingLevel::Auto {
        let mut words = plan.activations.describe(spec.num_hidden_layers).to_string();
        if let Some(tokens) = plan.pass_rows.and(plan.sub_batch_tokens(&recipe, device)) {
            words = format!("{words}, in passes of up to {tokens} tokens");
        }
        if plan.host_embedding.0 > 0 {
            words.push_str(", with the embedding in host memory");
        }
        let bound = limit.map(|limit| format!(", and may use {limit}")).unwrap_or_default();
        log(format!(
            "gradient_checkpointing: {words}, chosen automatically; the run needs about \
             {estimate} of memory{bound}"
        ));
    }
    if let Some(limit) = limit.filter(|limit| estimate > *limit)
        && let Some(advice) = streaming_advice_within(spec, &recipe, device, limit)
    {
        log(format!("the estimate of {estimate} exceeds the {limit} of the GPU; {advice}"));
    }
    if level.blocks > 0 {
        log(format!("layer_offloading: {}", level.describe(spec.num_hidden_layers)));
        if answers_validation_rows(&recipe) {
            let factor = level.slowdown_of_answers();
            log(format!(
                "layer_offloading: generated answers take about {factor:.0} times as long"
            ));
        }
    } else if recipe.offloads(device) {
        log(format!("activation_offloading: locks up to {}", plan.host(spec, &recipe, device)));
    }
    Ok((recipe, plan))
}

/// Returns the compute capability of the GPU of `ops`, or `None` for the CPU.
fn capability(ops: &dyn Backend) -> Option<(u32, u32)> {
    match ops.device() {
        tensor::Device::Cpu => None,
        tensor::Device::Gpu(gpu) => Some(gpu.properties().capability),
    }
}

/// Returns the host memory that a run may lock beside `host` to save time. No run takes any under a
/// limit of the system, which would kill it. A fleet does not count this memory, so a job also takes none
/// under the owner's limit.
fn spare_host_memory(order: &TrainOrder, host: HostMemory) -> Result<ByteSize> {
    let is_declared = std::env::var_os(host_memory::VARIABLE).is_some();
    let is_job = order.memory_bytes_budget.is_some();
    let is_scarce = if is_declared { is_job } else { host_memory::is_limited() };
    if is_scarce {
        return Ok(ByteSize(0));
    }
    Ok(ByteSize(crate::locked_memory::lockable_beside(&host)?.0 / SPARE_HOST_SHARE))
}

/// Moves the embedding to host memory. If the driver refuses, and the run only wanted to save time, changes
/// `plan` to one with the embedding on the GPU, within `budget`.
pub(super) fn offload_embedding(
    model: &mut Model,
    (recipe, budget): (&Recipe, Option<ByteSize>),
    plan: &mut RunPlan,
    ops: &dyn Backend,
    observer: &mut dyn Observer,
) -> Result<()> {
    let (device, is_optional) = (ops.device(), plan.host_embedding.0 > 0);
    let host = plan.host(model.spec(), recipe, Device::Cuda);
    // A driver does not tell its limit, so what the run must lock later is locked during an optional move.
    let needed = (is_optional && host.locked().0 > 0)
        .then(|| Tensor::pinned_zeros(host.locked().0.div_ceil(4) as usize, DType::F32, &device));
    let _held = needed.transpose().map_err(|error| explain_refused_lock(error, &host))?;
    match model.offload_embedding(&device) {
        Err(error) if is_refused_lock(&error) && is_optional => {
            let passes = Passes::AtMost(plan.pass_rows);
            let limits =
                PlanLimits { budget, lockable: ByteSize(0), passes, capability: capability(ops) };
            *plan = RunPlan::fastest(model.spec(), recipe, Device::Cuda, limits);
            let words = plan.activations.describe(model.spec().num_hidden_layers);
            let message = format!(
                "the embedding stays on the GPU, because the driver cannot lock it: {error}; \
                 gradient_checkpointing: {words}"
            );
            observer.event(TrainerEvent::Log { message });
            Ok(())
        }
        result => result.map_err(|error| explain_refused_lock(error, &host)),
    }
}

/// Returns the last level of `auto`, if the run exceeds `limit` without it and needs less with it.
fn offloaded_for(
    limit: ByteSize,
    spec: &ModelSpec,
    recipe: &Recipe,
    device: Device,
    passes: Passes,
) -> Option<Recipe> {
    let is_fixed = matches!(passes, Passes::Fixed(_));
    let estimate = if is_fixed { estimate_undivided } else { estimate_training };
    let need = |recipe: &Recipe| estimate(spec, recipe, device).total();
    recipe.offloaded_by_auto(device).filter(|offloaded| need(recipe) > limit.max(need(offloaded)))
}

/// Locks the host memory for the largest pass over `data`, so that no step has to.
pub(super) fn offload_activations(
    model: &mut Model,
    recipe: &Recipe,
    plan: &RunPlan,
    data: &TrainingData,
) -> Result<()> {
    let mut longest = recipe.clone();
    if matches!(data, TrainingData::Rows(_)) && recipe.data.packing.0.is_none() {
        longest.data.max_length = data.stats().longest.clamp(1, recipe.data.max_length);
    }
    let of_rows = fleetune_estimate::pass_tokens(model.spec(), &longest, Device::Cuda);
    let estimated = plan.pass_tokens(model.spec(), recipe, Device::Cuda);
    // A pass can join the micro-batches of a step.
    let tokens = of_rows.saturating_mul(recipe.batching.accumulation).min(estimated);
    model.offload_activations(tokens).map_err(|error| {
        explain_refused_lock(error, &plan.host(model.spec(), &longest, Device::Cuda))
    })
}
