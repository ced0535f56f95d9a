//! Runs on mixtures of experts.

use serde_json::{Value, json};

use super::interruption::{recipe, resumes};
use super::{Scenario, fixture};

pub(crate) fn on(family: &str, mut keys: Value) -> Scenario {
    (keys["max_length"], keys["over_length"]) = (json!(256), json!("truncate"));
    let rows = fixture("train/tiny-llama/rows.jsonl");
    Scenario::new(&fixture(&format!("families/{family}/model")), &rows, keys)
}

#[test]
fn lora_on_the_experts_of_a_wrapper_resumes_bit_for_bit() {
    let keys = json!({
        "r": 2, "target_parameters": ["experts.gate_up_proj", "experts.down_proj"], "lora_dropout": 0,
        "per_device_train_batch_size": 1, "gradient_accumulation_steps": 1,
    });
    resumes(|| on("qwen3_5_moe", recipe(keys.clone())), "adapter_model.safetensors");
}

#[test]
fn the_load_balancing_loss_has_the_weight_of_the_recipe_or_the_model() {
    let run = |family, weight: Value| {
        let keys = json!({"max_steps": 1, "per_device_train_batch_size": 1, "router_aux_loss_coef": weight});
        on(family, keys).run().0.map(|summary| summary.loss_first)
    };
    let [off, default, one] =
        [json!(0), Value::Null, json!(1)].map(|it| run("qwen3_moe", it).unwrap());
    // Each token has two experts, and even use gives the smallest loss.
    assert!((1.9..4.0).contains(&(one - off)), "{one} and {off}");
    assert!(((default - off) / (one - off) - 0.001).abs() < 1e-6, "{default}");
    let message = run("lfm2", json!(1)).unwrap_err().to_string();
    assert!(message.contains("`router_aux_loss_coef` is 1"), "{message}");
}

#[test]
fn aux_loss_is_the_part_of_the_loss_that_has_the_weight() {
    let [off, half] = [0.0, 0.5].map(|weight| {
        let keys = json!({
            "max_steps": 1, "per_device_train_batch_size": 1, "gradient_accumulation_steps": 3,
            "router_aux_loss_coef": weight,
        });
        on("gpt_oss", keys).steps().remove(0)
    });
    assert!(!off.extra.contains_key("aux_loss"));
    assert!((half.loss - 0.5 * half.extra["aux_loss"] - off.loss).abs() < 1e-6);
}
