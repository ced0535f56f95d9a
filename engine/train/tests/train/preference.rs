//! Preference tuning: runs compared with TRL (`tests/fixtures/make_preference.py`), and common
//! properties of all objectives.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_shared::StepMetrics;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::curves::Reference;
use crate::{Scenario, fixture};

#[derive(Deserialize)]
pub(crate) struct Point {
    pub(crate) loss: f64,
    grad_norm: f64,
    metrics: BTreeMap<String, f64>,
}

/// Returns the run `name` of `model`, limited to its first steps, with the reference values of each
/// step.
pub(crate) fn reference(
    base: &Path,
    model: &str,
    name: &str,
    steps_max: usize,
) -> (Scenario, Vec<Point>) {
    let folder = fixture("train").join(model);
    let Reference { rows, mut recipe, mut steps } = Reference::<Point>::read(&folder, name);
    // The learning rate is constant, so a shorter run equals the start of a longer one.
    steps.truncate(steps_max);
    recipe["max_steps"] = steps.len().into();
    let mut scenario = Scenario::new(base, &folder.join(rows), recipe);
    scenario.order.init_adapter = Some(folder.join("preference.init"));
    (scenario, steps)
}

/// Error of the difference of two sequence log-probabilities, which TRL sums in f32.
const NOISE: f64 = 2e-4;
/// Factor between log-ratios and rewards in all reference runs.
const BETA: f64 = 0.1;

/// Compares the steps with a relative tolerance of 1e-4 for losses, 1e-3 for gradient norms and
/// 1e-4 for metrics. Metrics may also differ by the f32 error.
pub(crate) fn assert_follows(name: &str, scenario: &Scenario, expected: &[Point]) {
    let steps = scenario.steps();
    assert_eq!(steps.len(), expected.len());
    for (found, expected) in steps.iter().zip(expected) {
        let step = found.step;
        let off = |a: f64, b: f64| (a / b - 1.0).abs();
        assert!(
            off(found.loss, expected.loss) < 1e-4,
            "{name} {step}: {} {}",
            found.loss,
            expected.loss
        );
        let norms = (found.grad_norm, expected.grad_norm);
        assert!(off(norms.0, norms.1) < 1e-3, "{name} {step}: gradient norm {norms:?}");
        for (key, expected) in &expected.metrics {
            let found = found.extra[key];
            let noise = if key == "kl" { NOISE } else { BETA * NOISE };
            let error = (found - expected).abs();
            assert!(
                error < 1e-4 * expected.abs() + noise,
                "{name} {step}: {key} {found} {expected}"
            );
        }
    }
}

pub(crate) fn tiny(name: &str) -> (Scenario, Vec<Point>) {
    reference(&fixture("models/tiny-llama"), "tiny-llama", name, 10)
}

#[test]
fn dpo_follows_trl() {
    for name in ["dpo_sigmoid", "dpo_ipo", "dpo_hinge"] {
        let (scenario, expected) = tiny(name);
        assert_follows(name, &scenario, &expected);
    }
}

#[test]
fn kto_follows_trl() {
    let (scenario, expected) = tiny("kto");
    assert_follows("kto", &scenario, &expected);
}

/// Returns a run of tiny Llama on preference pairs or, for KTO, on labelled completions.
pub(crate) fn preferences(recipe: Value) -> Scenario {
    preferences_on("models/tiny-llama", recipe)
}

/// Returns a run of a preference method on the fixture of a `model`.
pub(crate) fn preferences_on(model: &str, mut recipe: Value) -> Scenario {
    recipe["max_length"] = 96.into();
    recipe["over_length"] = "truncate".into();
    let rows = if recipe["task"] == "kto" { "kto.rows.jsonl" } else { "dpo.rows.jsonl" };
    let rows = fixture("train/tiny-llama").join(rows);
    Scenario::new(&fixture(model), &rows, recipe)
}

/// Returns a run with a new adapter and the additional recipe keys `keys`.
fn fresh(keys: Value) -> Scenario {
    let mut recipe = json!({
        "task": "dpo",
        "per_device_train_batch_size": 4,
        "max_steps": 6,
        "learning_rate": 1e-2,
    });
    recipe.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    preferences(recipe)
}

#[test]
#[ignore = "slow"]
fn dpo_begins_at_the_logarithm_of_two() {
    for keys in [
        json!({}),
        json!({"precompute_ref_log_probs": true}),
        json!({"use_peft": false, "learning_rate": 1e-3}),
    ] {
        let steps = fresh(keys).steps();
        assert!((steps[0].loss - std::f64::consts::LN_2).abs() < 1e-6, "{}", steps[0].loss);
        assert!(steps[5].loss < 0.6, "it learns: {}", steps[5].loss);
        assert!(steps[5].extra["rewards/margins"] > 0.1);
    }
}

#[test]
#[ignore = "slow"]
fn precomputed_reference_equals_online_reference() {
    for task in ["dpo", "kto"] {
        let losses = |precompute: bool| -> Vec<f64> {
            let keys = json!({"task": task, "precompute_ref_log_probs": precompute});
            fresh(keys).steps().iter().map(|m| m.loss).collect()
        };
        for (asked, stored) in losses(false).iter().zip(losses(true)) {
            assert!((asked - stored).abs() < 1e-6, "{task}: {asked} {stored}");
        }
    }
}

#[test]
fn every_objective_learns() {
    for (keys, names) in [
        (
            json!({"loss_type": ["sigmoid", "bco_pair", "sft"], "loss_weights": [0.8, 0.2, 1.0]}),
            &["nll_loss"] as &[_],
        ),
        (json!({"use_weighting": true}), &["rewards/accuracies"]),
        (json!({"ld_alpha": 0.5, "rpo_alpha": 1.0}), &["nll_loss", "logps/rejected"]),
        (json!({"task": "kto"}), &["kl", "rewards/margins"]),
        (json!({"task": "kto", "loss_type": "apo_zero_unpaired"}), &["rewards/chosen"]),
        (json!({"task": "orpo"}), &["nll_loss", "log_odds_ratio", "log_odds_chosen"]),
        (json!({"task": "cpo"}), &["nll_loss", "rewards/margins"]),
        (json!({"task": "simpo"}), &["rewards/margins"]),
        (json!({"task": "reward", "center_rewards_coefficient": 0.01}), &["accuracy", "margin"]),
        (json!({"task": "reward", "use_peft": false, "learning_rate": 1e-3}), &["mean_reward"]),
    ] {
        let mut keys = keys;
        keys["train_sampling_strategy"] = "sequential".into();
        keys["num_train_epochs"] = 2.into();
        keys["max_steps"] = (-1).into();
        let steps = fresh(keys.clone()).steps();
        let half = steps.len() / 2;
        let sum = |steps: &[StepMetrics]| steps.iter().map(|m| m.loss).sum::<f64>();
        assert!(sum(&steps[half..]) < sum(&steps[..half]), "{keys}");
        for name in names {
            assert!(steps[half].extra[*name].is_finite(), "{keys}: {name}");
        }
    }
}

#[test]
fn k_micro_batches_of_b_pairs_are_b_of_k() {
    let run = |rows: u64, accumulation: u64| {
        fresh(json!({
            "per_device_train_batch_size": rows,
            "gradient_accumulation_steps": accumulation,
        }))
        .steps()
    };
    for (whole, parts) in run(4, 1).iter().zip(run(2, 2)) {
        assert!((whole.loss - parts.loss).abs() < 1e-5, "{whole:?} {parts:?}");
        let margin = |m: &StepMetrics| m.extra["rewards/margins"];
        assert!((margin(whole) - margin(&parts)).abs() < 1e-5);
    }
}

#[test]
fn reward_model_has_the_format_of_transformers() {
    let first = |keys| fresh(keys).steps()[0].clone();
    let scenario = fresh(json!({"task": "reward", "save_steps": 3}));
    let steps = scenario.steps();
    assert!((steps[0].loss - std::f64::consts::LN_2).abs() < 0.1, "{}", steps[0].loss);
    let config: Value = serde_json::from_slice(&scenario.bytes("adapter_config.json")).unwrap();
    assert_eq!(config["task_type"], "SEQ_CLS");
    assert_eq!(config["modules_to_save"], json!(["score"]));
    let path = scenario.order.out.join("adapter_model.safetensors");
    let tensors = candle_core::safetensors::load(path, &candle_core::Device::Cpu).unwrap();
    assert_eq!(tensors["base_model.model.score.weight"].dims(), [1, 64]);

    // A run that starts from this adapter also uses its score layer.
    let mut on = fresh(json!({"task": "reward"}));
    on.order.init_adapter = Some(scenario.order.out);
    let (gone_on, afresh) = (on.steps()[0].loss, first(json!({"task": "reward"})).loss);
    assert!(gone_on < afresh - 0.05, "{gone_on} {afresh}");

    let full = fresh(json!({"task": "reward", "use_peft": false, "max_steps": 1}));
    full.steps();
    let config: Value = serde_json::from_slice(&full.bytes("config.json")).unwrap();
    assert_eq!(config["architectures"], json!(["LlamaForSequenceClassification"]));
    let path = full.order.out.join("model.safetensors");
    let tensors = candle_core::safetensors::load(path, &candle_core::Device::Cpu).unwrap();
    assert!(tensors.contains_key("score.weight") && !tensors.contains_key("lm_head.weight"));
}

#[test]
#[ignore = "slow"]
fn dropout_is_disabled_by_default() {
    let losses = |keys: Value| -> Vec<f64> { fresh(keys).steps().iter().map(|m| m.loss).collect() };
    let plain = losses(json!({}));
    assert_eq!(plain, losses(json!({"lora_dropout": 0.5})));
    assert_ne!(plain, losses(json!({"lora_dropout": 0.5, "disable_dropout": false})));
}

/// Reference log-probabilities computed before the first step are free of noise. Those computed
/// during training must be too.
#[test]
#[ignore = "slow"]
fn neftune_affects_the_policy_and_not_the_reference() {
    let losses = |task: &str, keys: Value| -> Vec<f64> {
        let mut recipe = json!({"task": task, "learning_rate": 1e-3});
        recipe.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        fresh(recipe).steps().iter().map(|m| m.loss).collect()
    };
    let noise = json!({"neftune_noise_alpha": 5});
    for task in ["dpo", "kto", "orpo", "cpo", "reward"] {
        let (clean, noisy) = (losses(task, json!({})), losses(task, noise.clone()));
        let difference = clean.iter().zip(&noisy).map(|(a, b)| (a - b).abs());
        let difference: Vec<f64> = difference.collect();
        assert!(
            difference.iter().all(|difference| (1e-7..0.5).contains(difference)),
            "{task}: {difference:?}"
        );
        assert_eq!(noisy, losses(task, noise.clone()), "{task}: the seed determines the noise");
    }
    let stored = json!({"neftune_noise_alpha": 5, "precompute_ref_log_probs": true});
    for (meanwhile, before) in losses("dpo", noise).iter().zip(losses("dpo", stored)) {
        assert!((meanwhile - before).abs() < 1e-6, "{meanwhile} {before}");
    }
}
