//! Memory estimates of jobs, by component.
//!
//! The components match the engine's allocations, tensor by tensor (see `training` and `walk`). The
//! component `runtime` is the remainder, fitted to measured peaks. `torch` estimates runs under
//! PyTorch.
//!
//! ```text
//!   Recipe + Sizer ──▶ Bounded ──GPU──▶ Headroom ──▶ advice: limits and changes that fit
//!            │         estimate, low..high
//!            ├─ Fleetune: ModelSpec  ─▶ Graph ─▶ walk ─▶ training ─▶ run; inference, serving
//!            │            Vision ─▶ TowerGraph ─▶ walk ─▶ tower ─┘
//!            └─ Torch:    SizingSpec ─▶ torch
//! ```

pub mod advice;
mod base_size;
mod bisect;
pub mod dealing;
mod decoder_sizes;
pub mod eval_job;
pub mod evaluation_cost;
mod fit;
mod headroom;
pub mod host;
pub mod inference;
pub mod int8;
mod interval;
pub mod model_shape;
mod plan;
mod run;
mod run_decoders;
pub mod run_plan;
mod server_sizing;
mod serving;
mod sizer;
pub mod step_time;
pub mod stored;
pub mod streaming;
pub mod task_decoder;
mod torch;
pub mod tower;
mod training;
mod walk;

use std::collections::BTreeMap;

use fleetune_shared::recipe::CheckpointingLevel;
use fleetune_shared::{
    ByteSize, Device, Estimate, JobSpec, MemoryPlan, ModelSpec, Recipe, Work, sub_batch_tokens,
};

use self::base_size::Base;
use self::run::Run;
use self::task_decoder::TaskDecoder;

pub use advice::{Change, CompletionKey, changed, changes_to_fit, longest_length, most_rows};
pub use fit::Fit;
pub use headroom::Headroom;
pub use host::HostMemory;
pub use inference::{EvalSizing, estimate_merge};
pub use interval::EstimateInterval;
pub use model_shape::{SizingSpec, known_config, known_models};
pub use plan::plan_within;
pub use run::Rollout;
pub use run_decoders::RunDecoders;
pub use server_sizing::ServerSizing;
pub use serving::estimate_serving;
pub use sizer::Sizer;
pub use torch::{Attention, GpuClass, TorchSetting};

const F32: u64 = 4;
const BF16: u64 = 2;
/// Bytes of tokenizer memory per vocabulary token.
const TOKENIZER: u64 = 512;

/// Estimates a training run of `recipe` on `model`: the peak of the run with the longest
/// micro-batch or rollout that the recipe allows. For `gradient_checkpointing: auto`, this is the minimum that
/// the run needs without [`Recipe::offloaded_by_auto`]: online RL on a GPU then counts its smallest
/// passes and its smallest rollout.
#[must_use]
pub fn estimate_training(model: &ModelSpec, recipe: &Recipe, device: Device) -> Estimate {
    let (base, division) = (Base::of(model), run_plan::finest_division(model, recipe, device));
    Run::divided(&base, recipe, device, division)
        .peak(&MemoryPlan::uniform(recipe.gradient_checkpointing))
}

/// Estimates a training run with the micro-batches and rollouts of its recipe, and with the activations
/// that `plan` keeps.
#[must_use]
pub fn estimate_with_plan(
    model: &ModelSpec,
    recipe: &Recipe,
    device: Device,
    plan: &MemoryPlan,
) -> Estimate {
    Run::new(&Base::of(model), recipe, device).peak(plan)
}

/// Estimates the most host memory that a training run locks, under any plan.
#[must_use]
pub fn estimate_host(model: &ModelSpec, recipe: &Recipe, device: Device) -> HostMemory {
    let locks = recipe.offloads(device) || recipe.optim.is_paged() || recipe.streamed_blocks() > 0;
    if device == Device::Cpu || !locks {
        return HostMemory::default();
    }
    Run::new(&Base::of(model), recipe, device).host()
}

/// Returns the most tokens that a pass of a training run computes.
#[must_use]
pub fn pass_tokens(model: &ModelSpec, recipe: &Recipe, device: Device) -> usize {
    training::Batch::largest(model, recipe, sub_batch_tokens(recipe, device)).tokens
}

/// Estimates `work` on `model` for every device.
#[must_use]
pub fn estimate_work(work: &Work, model: &ModelSpec) -> BTreeMap<Device, Estimate> {
    let of = |device| match work {
        Work::Train { recipe } => estimate_training(model, recipe, device),
        Work::Merge(_) => estimate_merge(model, device),
        Work::Eval(eval) => eval_job::estimate(model, eval, device),
        Work::Serve(server) => {
            let storage = server.storage(model, device);
            estimate_serving(model, storage, &server.limits, server.adapter_bytes.0, device)
        }
    };
    [Device::Cpu, Device::Cuda].map(|device| (device, of(device))).into()
}

/// Returns the memory of a training run that has all it can use.
fn useful_for_training(model: &ModelSpec, recipe: &Recipe, device: Device) -> ByteSize {
    let (base, plan) = (Base::of(model), plan_within(model, recipe, device, None));
    let is_int8 = recipe.may_use_int8(model, device, None);
    Run::new(&base, recipe, device).with_int8(is_int8).peak(&plan).total()
}

/// Returns the largest amount of memory that a job can use on `device`. It exceeds the minimum if
/// `gradient_checkpointing` is `auto`, for an evaluation on a GPU, and by what `int8_matmul` adds.
#[must_use]
pub fn useful_bytes(spec: &JobSpec, device: Device) -> Option<ByteSize> {
    let needed = spec.vram_bytes_needed(device)?;
    match &spec.work {
        Work::Train { recipe } if recipe.gradient_checkpointing == CheckpointingLevel::Auto => {
            let model = &spec.model;
            let training = useful_for_training(model, recipe, device);
            let decoder = TaskDecoder::largest(model, recipe, device);
            let answering = decoder.map(|decoder| decoder.useful()).unwrap_or_default();
            Some(training.max(answering).max(needed))
        }
        Work::Train { recipe } if recipe.may_use_int8(&spec.model, device, None) => {
            Some(useful_for_training(&spec.model, recipe, device).max(needed))
        }
        Work::Eval(eval) if device == Device::Cuda => {
            Some(EvalSizing::of_job(&spec.model, eval, device).useful().max(needed))
        }
        Work::Train { .. } | Work::Merge(_) | Work::Eval(_) | Work::Serve(_) => Some(needed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sized(keys: &str) -> Estimate {
        let config = r#"{"model_type":"llama","hidden_size":576,"intermediate_size":1536,"num_hidden_layers":30,
            "num_attention_heads":9,"num_key_value_heads":3,"vocab_size":49152,"max_position_embeddings":2048,
            "rms_norm_eps":1e-5,"tie_word_embeddings":true}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        let text = format!("model_name_or_path: m\ndataset_name: d\nmax_length: 512\n{keys}");
        let recipe = Recipe::read(&text).unwrap();
        estimate_training(&model, &recipe, Device::Cpu)
    }

    #[test]
    fn optimizer_memory_follows_state_dtypes() {
        let full = |keys: &str| sized(&format!("use_peft: false\n{keys}"));
        let (weights, held) = (full("").weights.0, |keys: &str| full(keys).optimizer.0);
        assert_eq!(held(""), 2 * weights);
        assert_eq!(held("optim: lion_32bit"), weights);
        assert_eq!(held("optim: sgd"), 0);
        let per_number = held("optim: adamw_8bit") as f64 / (weights / 4) as f64;
        assert!((2.03..2.04).contains(&per_number), "{per_number}");
        assert!(held("optim: paged_adamw_32bit") < 24 << 20);
        assert!(held("optim: adafactor") < weights / 100);
        let backward = full("optimizer_in_backward: true\nmax_grad_norm: 0");
        assert!(backward.gradients.0 < weights / 3, "one block and the embedding");
    }
}
