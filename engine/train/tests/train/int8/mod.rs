//! Runs with `int8_matmul`. All tests also run behind the stand-in for a GPU.

mod effect;
mod gradients;
mod memory_savers;
mod precision;
mod references;

use std::path::Path;

use candle_core::{Device as Place, Tensor, safetensors};
use fleetune_shared::Device;
use serde_json::{Value, json};

use crate::full_size::with;
use crate::{Scenario, device, fixture};

const ADAPTER: &str = "adapter_model.safetensors";
/// Part of the log of a run in which the key has an effect.
const IN_USE: &str = "multiplies the frozen linear layers in INT8";

/// Returns `more` with a learning rate of 0 in the first step, and too small to change a result later.
fn without_learning(more: Value) -> Value {
    with(more, json!({"learning_rate": 1e-12, "warmup_steps": 1_000_000_000}))
}

/// Returns `more` with the key. The type is the finest in which the device has INT8 products.
fn keys(int8: bool, more: &Value) -> Value {
    let dtype = if device() == Device::Cpu { "float32" } else { "bfloat16" };
    with(json!({"int8_matmul": int8, "dtype": dtype}), more.clone())
}

/// Returns whether the device can train with `more` and the key. PiSSA needs f32, in which a GPU has no INT8.
fn suits_device(more: &Value) -> bool {
    device() == Device::Cpu || more.get("init_lora_weights").is_none()
}

/// Returns a run of tiny Llama on few short rows, which starts with the adapter `start` of its fixtures.
fn tiny(start: Option<&str>, keys: Value) -> Scenario {
    let short =
        json!({"max_length": 48, "over_length": "truncate", "per_device_train_batch_size": 2});
    let mut scenario = Scenario::tiny(with(short, keys));
    scenario.order.init_adapter = start.map(|it| fixture(&format!("train/tiny-llama/{it}.init")));
    scenario
}

/// Writes a tiny Llama with a huge channel that no weight reads. It changes nothing in floats, and drowns
/// all others in INT8.
fn spoiled_by_int8(folder: &Path) {
    changed_llama(folder, |name, values| {
        if name.contains("post_attention_layernorm") {
            values[0] = 1e4;
        } else if name.contains("gate_proj") || name.contains("up_proj") {
            values.iter_mut().step_by(64).for_each(|value| *value = 0.0);
        }
    });
}

/// Writes tiny Llama into `folder`, after `change` has seen the name and the values of each tensor.
fn changed_llama(folder: &Path, change: impl Fn(&str, &mut [f32])) {
    let from = fixture("models/tiny-llama");
    let mut tensors = safetensors::load(from.join("model.safetensors"), &Place::Cpu).unwrap();
    for (name, tensor) in &mut tensors {
        let mut values = tensor.flatten_all().unwrap().to_vec1().unwrap();
        change(name, &mut values);
        *tensor = Tensor::from_vec(values, tensor.shape(), &Place::Cpu).unwrap();
    }
    safetensors::save(&tensors, folder.join("model.safetensors")).unwrap();
    std::fs::copy(from.join("config.json"), folder.join("config.json")).unwrap();
}
