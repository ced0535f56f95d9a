//! AWQ, GPTQ and compressed-tensors checkpoints, compared with transformers and PEFT on the weights
//! that their own libraries dequantise (`tests/fixtures/quantised`).

use std::path::PathBuf;

use candle_core::Device;
use fleetune_compute::open_backend;
use fleetune_model::Model;
use fleetune_shared::recipe::Quantization;
use serde_json::json;

use crate::curves::{Point, Reference, furthest};
use crate::{Scenario, device, fixture};

const FORMATS: [&str; 7] =
    ["ct-sym", "ct-asym", "ct-fp8", "awq-sym", "awq-asym", "gptq-sym", "gptq-asym"];

fn folder(model: &str, format: &str) -> PathBuf {
    fixture(&format!("quantised/{model}-{format}"))
}

/// Returns the relative tolerances of the logits, the loss and the gradient norm.
///
/// Q4_1 rounds the product of a zero point and its scale to f16. The tiny hybrid amplifies that
/// rounding: transformers moves as far from the reference if its offsets are rounded alike.
fn tolerances(model: &str, format: &str) -> [f64; 3] {
    match (model, format) {
        ("hybrid", "awq-asym" | "gptq-asym") => [3e-3, 1e-3, 2e-2],
        (_, "awq-asym" | "gptq-asym" | "ct-asym") => [1e-3; 3],
        _ => [1e-4; 3],
    }
}

/// Returns the error of the logits, as a share of their norm.
fn logit_error(model: &str, format: &str) -> f64 {
    let folder = folder(model, format);
    let reference = folder.join("reference.safetensors");
    let reference = candle_core::safetensors::load(reference, &Device::Cpu).unwrap();
    let ids = reference["input_ids"].to_vec1::<i64>().unwrap();
    let ids = Vec::from_iter(ids.into_iter().map(|id| id as u32));
    let mut model = Model::load(&folder.join("model")).unwrap();
    let ops = open_backend(device(), 0, Quantization::Float32.activations()).unwrap();
    model.move_to_device(ops).unwrap();
    let found = model.logits(&ids).unwrap().to_cpu().unwrap().to_vec2::<f32>().unwrap();
    let expected = reference["logits"].to_vec2::<f32>().unwrap();
    let (mut error, mut norm) = (0.0, 0.0);
    for (position, (found, expected)) in found.iter().zip(&expected).enumerate() {
        for (found, expected) in found.iter().skip(position % 8).step_by(8).zip(expected) {
            error += f64::from(found - expected).powi(2);
            norm += f64::from(*expected).powi(2);
        }
    }
    (error / norm).sqrt()
}

/// Returns the largest relative differences of the loss and the gradient norm in ten steps.
fn step_errors(model: &str, format: &str) -> (f64, f64) {
    let folder = folder(model, format);
    let Reference::<Point> { rows, mut recipe, steps } = Reference::read(&folder, "lora");
    // PEFT began all formats from one adapter.
    recipe["allow_other_base"] = true.into();
    let mut scenario = Scenario::new(&folder.join("model"), &folder.join(rows), recipe);
    scenario.order.init_adapter = Some(fixture(&format!("quantised/{model}.init")));
    furthest(&scenario.steps(), &steps)
}

fn assert_follow(model: &str, formats: &[&str]) {
    let mut failed = Vec::new();
    for format in formats {
        let (logits, (loss, norm)) = (logit_error(model, format), step_errors(model, format));
        eprintln!("{model}-{format}: logits {logits:.1e}, loss {loss:.1e}, norm {norm:.1e}");
        let mut pairs = [logits, loss, norm].into_iter().zip(tolerances(model, format));
        if !pairs.all(|(error, tolerance)| error < tolerance) {
            failed.push(format);
        }
    }
    assert!(failed.is_empty(), "{model}: {failed:?}");
}

#[test]
fn each_library_has_a_checkpoint_that_follows_peft() {
    assert_follow("dense", &["gptq-asym"]);
    assert_follow("hybrid", &["ct-sym"]);
    assert_follow("experts", &["awq-asym"]);
}

#[test]
fn integers_that_load_as_floats_follow_peft() {
    assert_follow("dense", &["gptq-8bit", "gptq-3bit", "gptq-permuted", "ct-w8a8"]);
    assert_follow("experts", &["ct-6bit"]);
}

#[test]
#[ignore = "slow"]
fn dense_models_follow_peft() {
    assert_follow("dense", &FORMATS);
}

#[test]
#[ignore = "slow"]
fn hybrids_follow_peft() {
    assert_follow("hybrid", &FORMATS);
}

#[test]
#[ignore = "slow"]
fn models_with_experts_follow_peft() {
    assert_follow("experts", &FORMATS);
}

#[test]
fn dpo_on_the_integers_follows_dpo_on_their_floats() {
    let scratch = tempfile::tempdir().unwrap();
    let rows = scratch.path().join("pairs.jsonl");
    std::fs::write(&rows, r#"{"prompt": "a cat", "chosen": " yes", "rejected": " no no"}"#)
        .unwrap();
    let losses = |dtype_key: &str| {
        let mut keys = json!({
            "task": "dpo", "dataset_format": null, "max_length": 64, "max_steps": 3,
            "per_device_train_batch_size": 1, "learning_rate": 3e-3,
        });
        keys[dtype_key] = "float32".into();
        let scenario = Scenario::new(&folder("dense", "ct-sym").join("model"), &rows, keys);
        Vec::from_iter(scenario.steps().iter().map(|step| step.loss))
    };
    let (packed, floats) = (losses("compute_dtype"), losses("dtype"));
    assert!((packed[0] - std::f64::consts::LN_2).abs() < 1e-4 && packed[2] < 0.6, "{packed:?}");
    let agree = packed.iter().zip(&floats).all(|(a, b)| (a - b).abs() < 1e-4);
    assert!(agree, "{packed:?}, {floats:?}");
}
