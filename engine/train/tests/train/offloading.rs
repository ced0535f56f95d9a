//! `activation_offloading` behind the stand-in: equal bits, and the host memory.

use fleetune_estimate::estimate_training;
use fleetune_shared::recipe::{CheckpointingChoice, RecipeKeys};
use fleetune_shared::{ByteSize, Device, FailureKind};
use fleetune_train::bench::write_rows;
use serde_json::{Value, json};

use crate::full_size::with;
use crate::gpus::behind_stand_in;
use crate::{Scenario, families, fixture};

const LOCKS: &str = "activation_offloading: locks up to";

fn offload(scenario: &mut Scenario) {
    let file = RecipeKeys {
        activation_offloading: Some(true),
        gradient_checkpointing: Some(CheckpointingChoice::Switch(true)),
        ..scenario.order.recipe.keys().clone()
    };
    scenario.order.recipe = file.try_into().unwrap();
}

fn weights(scenario: &Scenario) -> Vec<u8> {
    let is_adapter = scenario.order.recipe.method.makes_adapter();
    scenario.bytes(if is_adapter { "adapter_model.safetensors" } else { "model.safetensors" })
}

/// Checks that a run of two steps ends with the same weights if it resumes with offloading after the first.
fn assert_equal_bits(mut scenario: Scenario, label: &str) {
    scenario.steps();
    let expected = weights(&scenario);
    scenario.order.resume_from = Some(scenario.order.out.join("checkpoint-1"));
    scenario.order.out = scenario.out.path().join("offloaded");
    offload(&mut scenario);
    let (summary, watch) = scenario.run();
    summary.expect(label);
    assert!(watch.logged(LOCKS) && watch.steps()[0].grad_norm > 0.0, "{label}");
    assert!(weights(&scenario) == expected, "{label}");
}

pub(crate) fn two_steps(keys: Value) -> Value {
    let usual = json!({"max_steps": 2, "save_steps": 1, "save_total_limit": 2, "per_device_train_batch_size": 2, "max_length": 8});
    with(usual, keys)
}

/// Returns a run of tiny Llama on rows of `max_length`.
pub(crate) fn tiny(keys: Value) -> Scenario {
    let mut scenario = Scenario::tiny(two_steps(keys));
    let (rows, recipe) = (scenario.out.path().join("rows.jsonl"), &scenario.order.recipe);
    write_rows(&rows, &recipe.objective, 8, fleetune_train::bench::synthetic_size(recipe).1, 60)
        .unwrap();
    scenario.order.data = rows.into();
    scenario
}

#[test]
#[ignore = "needs a C++ compiler"]
fn every_task_and_method_keeps_its_bits() {
    let online = |keys| {
        with(
            json!({"rewards": [{"expression": "completion_ids | sum"}], "max_completion_length": 2}),
            keys,
        )
    };
    behind_stand_in(&[], || {
        for keys in [
            json!({"load_in_4bit": true, "dtype": "bfloat16", "optim": "paged_adamw_8bit"}),
            json!({"use_dora": true, "lora_dropout": 0.2, "neftune_noise_alpha": 5}),
            json!({"modules_to_save": ["embed_tokens"], "dtype": "bfloat16"}),
            json!({"target_modules": ["embed_tokens", "q_proj"], "test_split_size": 0.25}),
            json!({"use_peft": false}),
            json!({"task": "dpo"}),
            json!({"task": "kto"}),
            json!({"task": "reward"}),
            online(json!({"task": "grpo", "num_generations": 2, "beta": 0.1})),
            online(json!({"task": "ppo", "use_peft": false, "num_ppo_epochs": 1})),
        ] {
            assert_equal_bits(tiny(keys.clone()), &keys.to_string());
        }
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn every_kind_of_layer_keeps_its_bits() {
    behind_stand_in(&[], || {
        let keys = two_steps(json!({"per_device_train_batch_size": 1, "max_length": 32}));
        let folder = tempfile::tempdir().unwrap();
        for name in families::MODELS {
            assert_equal_bits(families::scenario(name, &folder, &keys), name);
        }
    });
}

/// Returns a run whose limit is one byte too little for recomputation alone.
fn too_long(keys: Value) -> Scenario {
    let mut scenario = tiny(keys);
    let spec = fleetune_model::spec_of(&fixture("models/tiny-llama")).unwrap();
    let need = estimate_training(&spec, &scenario.order.recipe, Device::Cuda).total();
    scenario.order.memory_bytes_limit = Some(ByteSize(need.0 - 1));
    scenario
}

#[test]
#[ignore = "needs a C++ compiler"]
fn auto_offloads_only_if_it_must_and_may() {
    behind_stand_in(&["FLEETUNE_STAND_IN_DRY=1"], || {
        let offloads = |scenario: Scenario| {
            let (summary, watch) = scenario.run();
            summary.map(|_| watch.logged(LOCKS)).unwrap()
        };
        assert!(offloads(too_long(json!({}))));
        assert!(!offloads(tiny(json!({}))));
        assert!(!offloads(too_long(json!({"activation_offloading": false}))));
        let mut in_a_fleet = too_long(json!({}));
        in_a_fleet.order.memory_bytes_budget = in_a_fleet.order.memory_bytes_limit;
        assert!(!offloads(in_a_fleet));
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_lack_of_host_memory_shows_before_anything_is_loaded() {
    behind_stand_in(&["FLEETUNE_STAND_IN_DRY=1", "FLEETUNE_HOST_MEMORY=1KiB"], || {
        for (keys, part) in [
            (json!({"activation_offloading": true}), "of host memory (activations"),
            (json!({"optim": "paged_adamw_32bit"}), "of host memory (paged optimizer"),
        ] {
            let (result, watch) = tiny(keys).run();
            let error = result.unwrap_err();
            assert!(error.to_string().contains(part) && !watch.logged("rows"), "{error}");
            let is_paged = part.contains("paged");
            let advice = ["an optimizer", "activation_offloading: false", "FLEETUNE_HOST_MEMORY"];
            assert_eq!(
                advice.map(|it| error.to_string().contains(it)),
                [is_paged, !is_paged, true]
            );
            assert_eq!(error.kind(), FailureKind::Machine);
        }
        let (summary, watch) = too_long(json!({})).run();
        summary.unwrap();
        assert!(watch.logged("activation_offloading would lock") && !watch.logged(LOCKS));
    });
}
