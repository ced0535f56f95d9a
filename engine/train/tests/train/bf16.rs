//! Every method, objective and optimizer with bf16 activations, on the device of the tests, compared
//! with f32 on the CPU. The tests of curves and preferences compare the latter with PEFT and TRL.

use fleetune_shared::Device;
use fleetune_shared::recipe::RecipeKeys;
use serde_json::{Value, json};

use crate::preference::preferences;
use crate::{Scenario, curves, fixture};

/// Largest difference of a loss at any step, relative to losses above 1. The largest measured is 0.003.
const TOLERANCE: f64 = 0.01;

/// Asserts that `scenario` has nearly the same losses in bf16 as in f32 on the CPU.
fn assert_close(name: &str, scenario: &Scenario) {
    let run = |dtype: &str, device: Device| -> Vec<f64> {
        let mut keys = serde_json::to_value(scenario.order.recipe.keys()).unwrap();
        keys["dtype"] = dtype.into();
        let out = tempfile::tempdir().unwrap();
        let mut order = scenario.order.clone();
        order.recipe = serde_json::from_value::<RecipeKeys>(keys).unwrap().try_into().unwrap();
        order.out = out.path().join("out");
        order.device = device;
        Scenario { out, order }.steps().iter().map(|metrics| metrics.loss).collect()
    };
    let (found, expected) = (run("bfloat16", scenario.order.device), run("float32", Device::Cpu));
    assert_eq!(found.len(), expected.len(), "{name}");
    // Losses of IPO are far above 1.
    let differences = found.iter().zip(&expected).map(|(a, b)| (a - b).abs() / b.abs().max(1.0));
    let largest = differences.fold(0.0, f64::max);
    eprintln!("{name}: largest difference {largest:.1e}");
    assert!(largest > 0.0 && largest < TOLERANCE, "{name}: {found:?}, expected {expected:?}");
}

#[test]
#[ignore = "slow"]
fn methods_match_f32() {
    let model = fixture("models/tiny-llama");
    for name in ["lora", "lora_noinitB", "rslora", "loraplus", "dora", "ia3", "embed_lora", "full"]
    {
        let (mut scenario, _) = curves::reference(&model, "tiny-llama", name);
        scenario.shorten(3);
        assert_close(name, &scenario);
    }
    for keys in [
        json!({"load_in_4bit": true}),
        json!({"use_peft": false, "freeze_trainable_layers": 1, "learning_rate": 1e-3}),
        json!({"lora_dropout": 0.1}),
        json!({"neftune_noise_alpha": 5}),
    ] {
        let mut recipe = keys.clone();
        recipe["max_steps"] = 3.into();
        assert_close(&keys.to_string(), &Scenario::tiny(recipe));
    }
}

#[test]
#[ignore = "slow"]
fn objectives_match_f32() {
    for keys in [
        json!({"task": "dpo"}),
        json!({"task": "dpo", "loss_type": "ipo"}),
        json!({"task": "dpo", "loss_type": "hinge"}),
        json!({"task": "kto"}),
        json!({"task": "orpo"}),
        json!({"task": "cpo"}),
        json!({"task": "simpo"}),
        json!({"task": "reward"}),
    ] {
        let mut recipe: Value = keys.clone();
        recipe["max_steps"] = 2.into();
        recipe["learning_rate"] = 1e-3.into();
        assert_close(&keys.to_string(), &preferences(recipe));
    }
}

#[test]
#[ignore = "slow"]
fn optimizers_match_f32() {
    for optim in crate::OPTIMIZERS {
        for full in [false, true] {
            let keys = json!({
                "optim": optim, "max_steps": 4, "learning_rate": 1e-4, "use_peft": !full,
            });
            assert_close(&keys.to_string(), &Scenario::tiny(keys));
        }
    }
}
