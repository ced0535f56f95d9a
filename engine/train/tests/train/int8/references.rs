//! The reference of a preference has the arithmetic of its policy: INT8 in training, floats in validation.

use std::f64::consts::LN_2;

use fleetune_shared::{Device, StepMetrics};
use serde_json::{Value, json};

use super::{IN_USE, keys, spoiled_by_int8, suits_device, without_learning};
use crate::full_size::with;
use crate::gpus::behind_stand_in;
use crate::preference::preferences;
use crate::references::trial;
use crate::{Scenario, fixture};

/// Returns a run of one step with held-out rows, whose policy stays its reference.
fn unchanged(int8: bool, more: &Value) -> Scenario {
    let usual =
        json!({"max_steps": 1, "per_device_train_batch_size": 2, "gradient_accumulation_steps": 1});
    trial(&keys(int8, &with(without_learning(usual), more.clone())))
}

/// Checks that policy and reference of a step have equal bits, which gives this `loss`.
fn assert_no_reward(step: &StepMetrics, loss: f64, label: &Value) {
    assert_eq!(step.loss, loss, "{label}");
    let rewards = step.extra.iter().filter(|(name, _)| name.contains("rewards/") || *name == "kl");
    let rewards = Vec::from_iter(rewards);
    assert!(!rewards.is_empty() && rewards.iter().all(|it| *it.1 == 0.0), "{label}: {rewards:?}");
}

/// Checks the first step of a run that begins with the adapter `start`, beside that with floats.
fn assert_begins_at(loss: f64, start: Option<&str>, more: &Value) {
    let [exact, rounded] = [false, true].map(|int8| {
        let mut scenario = unchanged(int8, more);
        scenario.order.init_adapter = start.map(fixture);
        scenario.steps().remove(0)
    });
    assert_no_reward(&rounded, loss, more);
    assert_ne!(exact.grad_norm, rounded.grad_norm, "{more}");
    let validation = |step: StepMetrics| {
        Vec::from_iter(step.extra.into_iter().filter(|(name, _)| name.contains("eval_")))
    };
    assert_eq!(rounded.extra["eval_loss"], loss, "{more}");
    assert_eq!(validation(exact), validation(rounded), "{more}");
}

#[test]
fn dpo_begins_at_the_logarithm_of_two() {
    assert_begins_at(LN_2, None, &json!({}));
}

#[test]
fn the_reference_leaves_int8_with_its_policy() {
    let model = tempfile::tempdir().unwrap();
    spoiled_by_int8(model.path());
    let mut scenario = unchanged(true, &json!({}));
    scenario.order.model = model.path().into();
    let (summary, watch) = scenario.run();
    summary.unwrap();
    assert!(watch.logged("the run goes on in floats"));
    assert_no_reward(watch.steps()[0], LN_2, &json!("floats"));
}

#[test]
#[ignore = "slow"]
fn every_source_of_references_rounds_as_the_policy() {
    for (task, loss) in [("dpo", LN_2), ("kto", 0.5)] {
        for (start, more) in [
            (None, json!({"load_in_4bit": true, "dtype": "bfloat16"})),
            (None, json!({"precompute_ref_log_probs": true, "eval_on_start": true})),
            (None, json!({"init_lora_weights": "pissa"})),
            (None, json!({"peft_type": "IA3"})),
            (None, json!({"target_modules": ["q_proj"], "modules_to_save": ["down_proj"]})),
            (Some("train/tiny-llama/lora_noinitB.init"), json!({})),
        ]
        .into_iter()
        .filter(|(_, more)| suits_device(more))
        {
            assert_begins_at(loss, start, &with(more, json!({"task": task})));
        }
    }
}

#[test]
#[ignore = "slow"]
fn methods_without_a_reference_round_only_in_training() {
    for task in ["orpo", "cpo"] {
        let [exact, rounded] = [false, true].map(|int8| {
            let more = json!({"task": task, "max_steps": 1, "per_device_train_batch_size": 2, "test_split_size": 2});
            preferences(without_learning(keys(int8, &more))).steps().remove(0)
        });
        let off = (rounded.loss / exact.loss - 1.0).abs();
        assert!(off > 0.0 && off < 0.01, "{task}: {off}");
        assert_eq!(exact.extra["eval_loss"], rounded.extra["eval_loss"], "{task}");
    }
}

#[test]
#[ignore = "slow"]
fn cached_references_of_floats_serve_only_the_validation() {
    let (cache, more) = (tempfile::tempdir().unwrap(), json!({"precompute_ref_log_probs": true}));
    for (int8, hits) in [
        (false, [false, false]),
        (true, [false, true]),
        (true, [true, true]),
        (false, [true, true]),
    ] {
        let mut scenario = unchanged(int8, &more);
        scenario.order.data.cache = Some(cache.path().into());
        let (summary, watch) = scenario.run();
        summary.unwrap();
        // The step has two rows, and the validation four.
        assert_eq!([2, 4].map(|rows| watch.logged(&format!(", {rows} from the cache"))), hits);
        assert_no_reward(watch.steps()[0], LN_2, &json!(int8));
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_resume_with_another_effect_says_so_and_drops_the_references() {
    // In f32 the key has an effect on the CPU, and none on a GPU.
    let more = json!({"dtype": "float32", "max_steps": 3, "precompute_ref_log_probs": true, "eval_strategy": "no"});
    behind_stand_in(&[], || {
        let mut scenario = unchanged(true, &more);
        scenario.order.resume_from = Some(scenario.order.out.clone());
        for (step, device, change) in [
            (1, Device::Cpu, None),
            (2, Device::Cuda, Some("in INT8, and the next ones do so in floats")),
            (3, Device::Cpu, Some("in floats, and the next ones do so in INT8")),
        ] {
            scenario.order.device = device;
            let (_, watch) = scenario.run_until(Some(step));
            assert_eq!(watch.logged(change.unwrap_or("the next ones")), change.is_some());
            assert_eq!(watch.logged(IN_USE), device == Device::Cpu);
            let [metrics] = watch.steps()[..] else { panic!("{:?}", watch.events) };
            assert_eq!(metrics.extra.contains_key("int8_gradient_error"), device == Device::Cpu);
            assert_no_reward(metrics, LN_2, &json!(step));
        }
    });
}
