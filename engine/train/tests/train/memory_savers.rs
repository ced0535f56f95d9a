//! Settings that reduce memory use, and regularisation by noise.

use std::path::Path;

use candle_core::{DType, Device as Place, Tensor};
use fleetune_model::spec_of;
use fleetune_shared::recipe::CheckpointingLevel;
use fleetune_shared::{ByteSize, MemoryPlan, StepMetrics};
use serde_json::{Value, json};

use crate::{Scenario, fixture};

fn recipe(more: Value) -> Value {
    let mut recipe = json!({
        "train_sampling_strategy": "random",
        "per_device_train_batch_size": 4,
        "max_steps": 6,
        "learning_rate": 1e-3,
        "lr_scheduler_type": "cosine",
        "max_grad_norm": 0,
        "save_steps": 3,
    });
    recipe.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    recipe
}

fn on(model: &str, more: Value) -> Scenario {
    let rows = fixture("train/tiny-llama/rows.jsonl");
    Scenario::new(&fixture(&format!("models/{model}")), &rows, recipe(more))
}

fn same(a: &[StepMetrics], b: &[StepMetrics]) {
    assert_eq!(a.len(), b.len());
    for (a, b) in a.iter().zip(b) {
        assert_eq!(a.loss, b.loss, "step {}", a.step);
        // The squares are summed in another order.
        assert!((a.grad_norm - b.grad_norm).abs() < 1e-9 * b.grad_norm, "step {}", a.step);
    }
}

#[test]
#[ignore = "slow"]
fn stepping_in_the_backward_pass_changes_no_bit() {
    for model in ["tiny-llama", "tiny-llama-tied"] {
        for optim in ["adamw_torch", "adafactor"] {
            let keys = json!({"use_peft": false, "optim": optim});
            let after = on(model, keys.clone());
            let mut during = keys;
            during["optimizer_in_backward"] = true.into();
            let during = on(model, during);
            same(&after.steps(), &during.steps());
            let file = "model.safetensors";
            assert!(after.bytes(file) == during.bytes(file), "{model} {optim}");
        }
    }
}

/// Trains bf16 matrices with stochastic rounding. The losses are close to those of f32, the results
/// are reproducible, and the file is half as large.
#[test]
#[ignore = "slow"]
fn full_fine_tuning_works_in_bf16() {
    let keys = json!({"use_peft": false, "learning_rate": 3e-4, "max_steps": 12});
    let wide = on("tiny-llama-tied", keys.clone());
    let mut narrow = keys;
    narrow["dtype"] = "bfloat16".into();
    let uninterrupted = on("tiny-llama-tied", narrow.clone());
    for (f32, bf16) in wide.steps().iter().zip(uninterrupted.steps()) {
        let difference = (f32.loss - bf16.loss).abs();
        assert!(difference < 0.02, "step {}: {} and {}", f32.step, f32.loss, bf16.loss);
        assert!(difference > 0.0, "step {}: nothing was rounded", f32.step);
    }
    let file = "model.safetensors";
    assert!(uninterrupted.bytes(file).len() * 2 < wide.bytes(file).len() + 10_000);
    let config = String::from_utf8(uninterrupted.bytes("config.json")).unwrap();
    assert!(config.contains("\"torch_dtype\": \"bfloat16\""), "{config}");

    narrow["optimizer_in_backward"] = true.into();
    let during = on("tiny-llama-tied", narrow.clone());
    during.steps();
    assert!(uninterrupted.bytes(file) == during.bytes(file));

    let mut scenario = on("tiny-llama-tied", narrow);
    let _ = scenario.run_until(Some(4));
    scenario.order.resume_from = Some(scenario.order.out.clone());
    scenario.run().0.unwrap();
    assert!(
        uninterrupted.bytes(file) == scenario.bytes(file),
        "a resumed run rounds in the same way"
    );
}

#[test]
fn every_level_of_checkpointing_gives_the_same_adapter() {
    let kept = on("tiny-llama", json!({}));
    let steps = kept.steps();
    for level in ["none", "selective", "block", "auto"] {
        let scenario = on("tiny-llama", json!({"gradient_checkpointing": level}));
        same(&steps, &scenario.steps());
        let file = "adapter_model.safetensors";
        assert!(kept.bytes(file) == scenario.bytes(file), "{level}");
    }
}

#[test]
fn auto_checkpointing_fits_the_budget_and_is_logged() {
    // A GPU would split a larger micro-batch.
    let keys = json!({"per_device_train_batch_size": 4, "activation_offloading": false});
    let scenario = || on("tiny-llama", keys.clone());
    let kept = scenario();
    let (result, watch) = kept.run();
    result.unwrap();
    assert!(
        watch.logged("gradient_checkpointing: none, chosen automatically; the run needs about")
    );
    // A GPU limits the run by its free memory.
    assert_eq!(
        watch.logged("of memory, and may use"),
        crate::device() != fleetune_shared::Device::Cpu
    );

    let (spec, recipe) = (spec_of(&kept.order.model).unwrap(), &kept.order.recipe);
    let total = |plan| {
        fleetune_estimate::estimate_with_plan(&spec, recipe, kept.order.device, &plan).total().0
    };
    let least = total(MemoryPlan::uniform(CheckpointingLevel::Block));
    let selective = total(MemoryPlan::uniform(CheckpointingLevel::Selective));
    let most = total(MemoryPlan::default());
    for (limit, words) in [
        (most, ": none, chosen"),
        ((most + selective) / 2, ": none for the upper"),
        ((selective + least) / 2, "block for the rest, chosen"),
        // No plan fits, so the run uses the one that needs the least memory.
        (least - 1, ": block, chosen"),
    ] {
        let mut scenario = scenario();
        scenario.order.memory_bytes_limit = Some(ByteSize(limit));
        let (result, watch) = scenario.run();
        result.unwrap();
        assert!(watch.logged(words), "{words}");
        let file = "adapter_model.safetensors";
        assert!(kept.bytes(file) == scenario.bytes(file), "{words}");
    }
}

/// Trains one of two blocks in bf16. The losses are close to those of f32, and the frozen weights
/// stay the same.
#[test]
#[ignore = "slow"]
fn a_mostly_frozen_model_learns_in_bf16() {
    let keys = json!({
        "use_peft": false,
        "freeze_trainable_layers": 1,
        "learning_rate": 3e-4,
        "max_steps": 12,
    });
    let wide = on("tiny-llama", keys.clone());
    let mut narrow = keys;
    narrow["dtype"] = "bfloat16".into();
    let uninterrupted = on("tiny-llama", narrow.clone());
    for (f32, bf16) in wide.steps().iter().zip(uninterrupted.steps()) {
        let difference = (f32.loss - bf16.loss).abs();
        assert!(difference < 0.02, "step {}: {} and {}", f32.step, f32.loss, bf16.loss);
    }
    let tensors = |path: &Path| candle_core::safetensors::load(path, &Place::Cpu).unwrap();
    let file = "model.safetensors";
    let base = tensors(&fixture("models/tiny-llama").join(file));
    let learned = tensors(&uninterrupted.order.out.join(file));
    assert_eq!(learned.len(), base.len());
    for (name, before) in &base {
        let after = &learned[name];
        let dtype = if after.rank() == 2 { DType::BF16 } else { DType::F32 };
        assert_eq!(after.dtype(), dtype, "{name}");
        let numbers = |tensor: &Tensor| -> Vec<f32> {
            let tensor = tensor.to_dtype(dtype).unwrap().to_dtype(DType::F32).unwrap();
            tensor.flatten_all().unwrap().to_vec1().unwrap()
        };
        assert_eq!(numbers(before) != numbers(after), name.contains("layers.1."), "{name}");
    }

    let mut scenario = on("tiny-llama", narrow);
    let _ = scenario.run_until(Some(4));
    scenario.order.resume_from = Some(scenario.order.out.clone());
    scenario.run().0.unwrap();
    assert!(
        uninterrupted.bytes(file) == scenario.bytes(file),
        "a resumed run rounds in the same way"
    );
}

#[test]
fn noise_on_embeddings_is_the_seeds() {
    let noisy =
        || on("tiny-llama", json!({"neftune_noise_alpha": 5, "gradient_accumulation_steps": 2}));
    let uninterrupted = noisy();
    let steps = uninterrupted.steps();
    let clean = on("tiny-llama", json!({"gradient_accumulation_steps": 2})).steps();
    assert!(
        steps.iter().zip(&clean).all(|(a, b)| a.loss != b.loss && (a.loss - b.loss).abs() < 0.5)
    );

    let mut scenario = noisy();
    let _ = scenario.run_until(Some(4));
    scenario.order.resume_from = Some(scenario.order.out.clone());
    scenario.run().0.unwrap();
    let file = "adapter_model.safetensors";
    assert!(uninterrupted.bytes(file) == scenario.bytes(file), "a resumed run has the same noise");
}

#[test]
fn a_smoothed_label_costs_likelihood() {
    let plain = on("tiny-llama", json!({})).steps();
    let smoothed = on("tiny-llama", json!({"label_smoothing_factor": 0.2})).steps();
    // For an untrained model, the mean of all log-probabilities is close to that of the labels.
    let (first, smooth) = (plain[0].loss, smoothed[0].loss);
    assert!(first != smooth && (first - smooth).abs() < 0.5, "{first} and {smooth}");
    assert!(smoothed[0].grad_norm < plain[0].grad_norm);
}
