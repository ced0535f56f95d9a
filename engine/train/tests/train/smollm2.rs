//! Training runs of the real SmolLM2-135M-Instruct from its GGUF file (`scripts/fetch-smollm2`).

use std::collections::HashMap;
use std::path::Path;

use candle_core::{DType, Device, Tensor};
use fleetune_model::{Model, expected_tensors, spec_of};
use fleetune_shared::recipe::{PeftType, RecipeKeys};
use fleetune_test_support::smollm2;
use serde_json::{Value, json};

use crate::curves::{Point, assert_follows, reference};
use crate::{Scenario, fixture, preference};

/// Writes the initial adapter of the reference runs on SmolLM2 to `init`.
///
/// A comes from `stored`, B is zero, and DoRA's magnitudes are the norms of the weights' rows.
/// `keys` changes the configuration.
fn initial(base: &Path, stored: &Path, init: &Path, keys: Value) {
    let config = std::fs::read_to_string(stored.join("adapter_config.json")).unwrap();
    let mut config: Value = serde_json::from_str(&config).unwrap();
    config.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    std::fs::create_dir(init).unwrap();
    std::fs::write(init.join("adapter_config.json"), config.to_string()).unwrap();
    let halves: HashMap<String, Tensor> =
        candle_core::safetensors::load(stored.join("lora_A.safetensors"), &Device::Cpu).unwrap();
    let mut all = halves.clone();
    let key = |weight: &str, part: &str| {
        format!("base_model.model.{}.{part}", weight.trim_end_matches(".weight"))
    };
    for (name, dims) in expected_tensors(&spec_of(base).unwrap()) {
        let Some(a) = halves.get(&key(&name, "lora_A.weight")) else { continue };
        let b = Tensor::zeros((dims[0], a.dim(0).unwrap()), DType::F32, &Device::Cpu).unwrap();
        all.insert(key(&name, "lora_B.weight"), b);
    }
    if config["use_dora"] == true {
        let model = Model::load(base).unwrap();
        for (name, weight) in model.weights() {
            if halves.contains_key(&key(name, "lora_A.weight")) {
                let squares = weight.on_cpu().unwrap().sqr().unwrap().sum(1).unwrap();
                all.insert(key(name, "lora_magnitude_vector"), squares.sqrt().unwrap());
            }
        }
    }
    candle_core::safetensors::save(&all, init.join("adapter_model.safetensors")).unwrap();
}

/// Number of compared steps: the second shows the first update. [`WHOLE`] selects complete runs. The
/// runs of the tiny models, which have several epochs, are always compared completely.
const STEPS: usize = 2;
/// B starts at zero, so only the third step shows an update of A.
const STEPS_FOR_A: usize = 3;

/// Environment variable that selects complete runs.
const WHOLE: &str = "FLEETUNE_CURVES_WHOLE";

/// Returns the first `steps` steps of the run `name`. Its learning rate is constant, so they are a
/// complete run.
fn beginning_of(base: &Path, name: &str, steps: usize) -> (Scenario, Vec<Point>) {
    let (mut scenario, mut expected) = reference(base, "smollm2", name);
    if std::env::var_os(WHOLE).is_none() {
        expected.truncate(steps);
    }
    let max_steps = Some(expected.len() as i64);
    let file = RecipeKeys { max_steps, ..scenario.order.recipe.keys().clone() };
    scenario.order.recipe = file.try_into().unwrap();
    (scenario, expected)
}

fn follows(name: &str, steps: usize, keys: Value) {
    let base = smollm2();
    let (mut scenario, expected) = beginning_of(&base, name, steps);
    let init = scenario.out.path().join("init");
    initial(&base, &fixture("train/smollm2/lora.init"), &init, keys);
    scenario.order.init_adapter = Some(init);
    assert_follows(&format!("smollm2 {name}"), &scenario, &expected);
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn lora_on_smollm2_follows_peft() {
    follows("lora", STEPS_FOR_A, json!({}));
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn rslora_on_smollm2_follows_peft() {
    follows("rslora", STEPS, json!({"use_rslora": true}));
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn dora_on_smollm2_follows_peft() {
    follows("dora", STEPS_FOR_A, json!({"use_dora": true}));
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn ia3_on_smollm2_follows_peft() {
    let base = smollm2();
    let (mut scenario, expected) = beginning_of(&base, "ia3", STEPS);
    let file =
        RecipeKeys { peft_type: Some(PeftType::Ia3), ..scenario.order.recipe.keys().clone() };
    scenario.order.recipe = file.try_into().unwrap();
    assert_follows("smollm2 ia3", &scenario, &expected);
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn preferences_on_smollm2_follow_trl() {
    let base = smollm2();
    for name in ["dpo_sigmoid", "kto"] {
        let (mut scenario, expected) = preference::reference(&base, "smollm2", name, STEPS);
        let stored = scenario.order.init_adapter.take().unwrap();
        let init = scenario.out.path().join("init");
        initial(&base, &stored, &init, json!({}));
        scenario.order.init_adapter = Some(init);
        preference::assert_follows(name, &scenario, &expected);
    }
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn full_fine_tuning_of_smollm2_follows_pytorch() {
    let base = smollm2();
    let (scenario, expected) = beginning_of(&base, "full", STEPS);
    assert_follows("smollm2 full", &scenario, &expected);
}
