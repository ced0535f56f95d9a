//! Interrupted and resumed runs give bit-identical results.

use std::fs;
use std::path::Path;

use fleetune_compute::EngineError;
use fleetune_shared::{FailureKind, StepMetrics, TrainerEvent};
use serde_json::{Value, json};

use crate::Scenario;
use crate::preference::preferences;

/// Returns a recipe with random order, accumulation, and epochs that end within a step, to test the
/// data cursor.
pub(crate) fn recipe(more: Value) -> Value {
    let mut recipe = json!({
        "train_sampling_strategy": "random",
        "per_device_train_batch_size": 3,
        "gradient_accumulation_steps": 2,
        "max_steps": 9,
        "learning_rate": 1e-2,
        "lr_scheduler_type": "cosine",
        "warmup_ratio": 0.2,
        "weight_decay": 0.1,
        "save_steps": 2,
        "save_total_limit": 10,
    });
    recipe.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    recipe
}

/// Returns the lines of `metrics.jsonl` without measured speeds.
fn metrics(scenario: &Scenario) -> Vec<StepMetrics> {
    let text = String::from_utf8(scenario.bytes("metrics.jsonl")).unwrap();
    let line = |l| StepMetrics { tokens_per_second: 0.0, ..serde_json::from_str(l).unwrap() };
    text.lines().map(line).collect()
}

fn assert_same_end(a: &Scenario, b: &Scenario, file: &str) {
    assert!(a.bytes(file) == b.bytes(file), "{file} differs");
    assert_eq!(metrics(a), metrics(b));
}

fn stopped_and_resumed(more: Value, file: &str) {
    resumes(|| Scenario::tiny(recipe(more.clone())), file);
}

/// Compares nine steps without interruption with the same steps and three stops.
pub(crate) fn resumes(begin: impl Fn() -> Scenario, file: &str) {
    let uninterrupted = begin();
    uninterrupted.steps();

    let mut scenario = begin();
    for stop in [1, 5, 6] {
        let (result, _) = scenario.run_until(Some(stop));
        assert!(matches!(result, Err(EngineError::Stopped { step }) if step == stop));
        assert!(scenario.has(&format!("checkpoint-{stop}/{file}")) && !scenario.has(file));
        scenario.order.resume_from = Some(scenario.order.out.clone());
    }
    let (summary, watch) = scenario.run();
    assert!(watch.events.contains(&TrainerEvent::Started { step: 6, steps_total: 9 }));
    assert_same_end(&uninterrupted, &scenario, file);
    let summary = summary.unwrap();
    assert_eq!(summary.steps, 9);
    assert_eq!(summary.loss_first, metrics(&uninterrupted)[0].loss);
}

#[test]
fn an_adapter_run_resumes_bit_for_bit() {
    stopped_and_resumed(json!({"r": 4}), "adapter_model.safetensors");
}

#[test]
#[ignore = "slow"]
fn every_kind_of_adapter_resumes_bit_for_bit() {
    for kind in [
        json!({"use_dora": true, "lora_dropout": 0.2}),
        json!({"use_rslora": true, "rank_pattern": {"q_proj": 2}}),
        json!({"peft_type": "IA3"}),
        json!({"init_lora_weights": "pissa"}),
        json!({"init_lora_weights": "olora", "use_dora": true}),
        json!({"target_modules": ["embed_tokens", "q_proj"]}),
        json!({"target_modules": ["q_proj"], "modules_to_save": ["lm_head", "norm"]}),
    ] {
        eprintln!("{kind}");
        stopped_and_resumed(kind, "adapter_model.safetensors");
    }
}

#[test]
fn a_mostly_frozen_run_resumes_bit_for_bit() {
    let keys = json!({"use_peft": false, "freeze_trainable_layers": 1});
    stopped_and_resumed(keys, "model.safetensors");
}

#[test]
fn a_full_run_resumes_bit_for_bit() {
    stopped_and_resumed(json!({"use_peft": false}), "model.safetensors");
}

/// Tests preference objectives with a reference model that is evaluated during training, and with
/// reference log-probabilities computed before the first step.
#[test]
#[ignore = "slow"]
fn every_objective_resumes_bit_for_bit() {
    let adapter = "adapter_model.safetensors";
    for (keys, file) in [
        (json!({"task": "dpo"}), adapter),
        (json!({"task": "dpo", "precompute_ref_log_probs": true}), adapter),
        (json!({"task": "dpo", "use_peft": false, "learning_rate": 1e-3}), "model.safetensors"),
        (json!({"task": "kto"}), adapter),
        (json!({"task": "kto", "precompute_ref_log_probs": true}), adapter),
        (json!({"task": "orpo"}), adapter),
        (json!({"task": "simpo"}), adapter),
        (json!({"task": "reward"}), adapter),
        (json!({"task": "reward", "use_peft": false, "learning_rate": 1e-3}), "model.safetensors"),
    ] {
        resumes(|| preferences(recipe(keys.clone())), file);
    }
}

#[test]
fn an_adapter_run_on_four_bits_resumes_bit_for_bit() {
    let keys = json!({"r": 4, "load_in_4bit": true, "bnb_4bit_use_double_quant": true});
    stopped_and_resumed(keys, "adapter_model.safetensors");
}

#[test]
#[ignore = "slow"]
fn every_optimizer_resumes_bit_for_bit() {
    for optim in crate::OPTIMIZERS {
        let momentum = if optim == "sgd" { 0.9 } else { 0.0 };
        let keys = json!({"optim": optim, "sgd_momentum": momentum, "use_peft": false, "learning_rate": 1e-3});
        stopped_and_resumed(keys, "model.safetensors");
    }
}

#[test]
fn killed_run_resumes_elsewhere_from_its_last_checkpoint() {
    let uninterrupted = Scenario::tiny(recipe(json!({})));
    uninterrupted.steps();
    // The other machine has only one checkpoint.
    let mut scenario =
        Scenario::tiny(recipe(json!({"save_steps": 3, "gradient_checkpointing": true})));
    let elsewhere = scenario.out.path().join("fetched");
    copy(&uninterrupted.order.out.join("checkpoint-4"), &elsewhere);
    scenario.order.resume_from = Some(elsewhere);
    let (result, watch) = scenario.run();
    result.unwrap();
    assert_eq!(watch.steps().iter().map(|m| m.step).collect::<Vec<_>>(), [5, 6, 7, 8, 9]);
    let file = "adapter_model.safetensors";
    assert!(uninterrupted.bytes(file) == scenario.bytes(file), "{file} differs");
}

#[test]
fn a_torn_checkpoint_is_passed_over_or_refused() {
    let uninterrupted = Scenario::tiny(recipe(json!({})));
    uninterrupted.steps();
    let mut scenario = Scenario::tiny(recipe(json!({})));
    let _ = scenario.run_until(Some(4));
    let torn = scenario.order.out.join("checkpoint-4");
    let file = torn.join("optimizer.safetensors");
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&file, bytes).unwrap();

    scenario.order.resume_from = Some(torn);
    let refused = scenario.run().0.unwrap_err();
    assert_eq!(refused.kind(), FailureKind::Machine, "another attempt fetches it anew");
    let refused = refused.to_string();
    assert!(refused.contains("optimizer.safetensors does not match its hash"), "{refused}");

    scenario.order.resume_from = Some(scenario.order.out.clone());
    let (result, watch) = scenario.run();
    result.unwrap();
    assert!(watch.logged("passed over") && watch.logged("checkpoint-4 is incomplete"));
    assert!(watch.events.contains(&TrainerEvent::Started { step: 2, steps_total: 9 }));
    assert_same_end(&uninterrupted, &scenario, "adapter_model.safetensors");
}

#[test]
fn only_the_newest_checkpoints_are_kept() {
    let scenario = Scenario::tiny(recipe(json!({"save_total_limit": 2})));
    let (_, watch) = scenario.run();
    let told = watch.events.iter().filter(|e| matches!(e, TrainerEvent::Checkpoint { .. })).count();
    assert_eq!(told, 4);
    let kept: Vec<u64> =
        (0..10).filter(|step| scenario.has(&format!("checkpoint-{step}"))).collect();
    assert_eq!(kept, [6, 8]);
}

#[test]
fn another_run_is_not_resumed() {
    let mut scenario = Scenario::tiny(recipe(json!({"r": 4})));
    let _ = scenario.run_until(Some(2));
    assert!(
        scenario.refusal().contains("holds an earlier run's checkpoint-2; resume it, or choose")
    );

    let mut other = Scenario::tiny(recipe(json!({"r": 8})));
    other.order.resume_from = Some(scenario.order.out.clone());
    let refused = other.refusal();
    assert!(refused.contains("`r` was 4, now it is 8"), "{refused}");

    let mut nothing = Scenario::tiny(recipe(json!({})));
    nothing.order.resume_from = Some(scenario.out.path().join("nothing"));
    assert!(nothing.refusal().contains("no complete checkpoint there"));
    nothing.order.resume_from = Some(nothing.order.out.clone());
    nothing.steps();

    let file = scenario.order.data.sets[0][0].clone();
    scenario.order.data.sets[0].push(file);
    scenario.order.resume_from = Some(scenario.order.out.clone());
    let refused = scenario.refusal();
    assert!(refused.contains("the data was"), "{refused}");
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[test]
fn run_resumes_with_smaller_micro_batches() {
    let large = json!({"per_device_train_batch_size": 4, "gradient_accumulation_steps": 1});
    let small = json!({
        "per_device_train_batch_size": 1, "gradient_accumulation_steps": 4, "gradient_checkpointing": "block",
    });
    let uninterrupted = Scenario::tiny(recipe(large.clone()));
    uninterrupted.steps();
    let mut scenario = Scenario::tiny(recipe(large));
    let (result, _) = scenario.run_until(Some(4));
    assert!(matches!(result, Err(EngineError::Stopped { step: 4 })));
    scenario.order.recipe = Scenario::tiny(recipe(small)).order.recipe;
    scenario.order.resume_from = Some(scenario.order.out.clone());
    scenario.run().0.unwrap();
    for (a, b) in metrics(&uninterrupted).iter().zip(&metrics(&scenario)) {
        assert_eq!((a.step, a.supervised_tokens, a.epoch), (b.step, b.supervised_tokens, b.epoch));
        assert!((a.loss - b.loss).abs() < 1e-5 * a.loss, "step {}: {} {}", a.step, a.loss, b.loss);
    }
}

#[test]
fn checkpoints_by_time_replace_each_other_and_leave_those_by_step() {
    let keys = |minutes: f64| json!({"save_steps": 3, "save_total_limit": 2, "max_steps": 8, "save_minutes": minutes});
    let uninterrupted = Scenario::tiny(recipe(keys(0.0)));
    uninterrupted.steps();
    let saved = |scenario: &Scenario| -> Vec<u64> {
        (1..=8).filter(|step| scenario.has(&format!("checkpoint-{step}"))).collect()
    };
    assert_eq!(saved(&uninterrupted), [3, 6]);

    // Every step takes longer than this.
    let mut scenario = Scenario::tiny(recipe(keys(1e-12)));
    assert!(scenario.run_until(Some(5)).0.is_err());
    assert_eq!(saved(&scenario), [3, 5]);
    scenario.order.resume_from = Some(scenario.order.out.clone());
    scenario.steps();
    assert_same_end(&uninterrupted, &scenario, "adapter_model.safetensors");

    let timed = Scenario::tiny(recipe(keys(1e-12)));
    timed.steps();
    assert_eq!(saved(&timed), [3, 6, 8]);
}
