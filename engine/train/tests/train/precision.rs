//! Comparison of bf16 with f32 before the first step.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use fleetune_shared::result_check::BF16_GRADIENT_ERROR as METRIC;
use safetensors::SafeTensors;
use serde_json::{Value, json};

use crate::{Scenario, fixture};

/// Writes a tiny Pythia whose keys have the common part `offset`, which leaves exact attention as it is.
fn pythia(folder: &Path, offset: f32) {
    let from = fixture("families/gpt_neox/model");
    let mut bytes = fs::read(from.join("model.safetensors")).unwrap();
    let (header, tensors) = SafeTensors::read_metadata(&bytes).unwrap();
    for (name, tensor) in tensors.tensors() {
        if name.ends_with("query_key_value.bias") {
            let (start, end) = tensor.data_offsets;
            let values =
                bytes[8 + header..][start..end].as_chunks_mut::<4>().0.iter_mut().enumerate();
            // Of a head's 48 outputs, 24 to 31 are keys without rotation.
            let keys = values.filter(|(at, _)| (24..32).contains(&(at % 48)));
            keys.for_each(|(_, value)| value.copy_from_slice(&offset.to_le_bytes()));
        }
    }
    fs::write(folder.join("model.safetensors"), bytes).unwrap();
    fs::copy(from.join("config.json"), folder.join("config.json")).unwrap();
}

fn scenario(model: &Path, mut keys: Value) -> Scenario {
    (keys["max_steps"], keys["max_length"]) = (1.into(), 128.into());
    keys["over_length"] = "truncate".into();
    Scenario::new(model, &fixture("train/tiny-llama/rows.jsonl"), keys)
}

/// Returns the inodes of the files below a folder that have a comparison. A new one replaces its file.
fn comparisons(path: &Path) -> Vec<u64> {
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .flat_map(|it| comparisons(&it.unwrap().path()))
            .collect();
    }
    let is_comparison = String::from_utf8_lossy(&fs::read(path).unwrap()).contains(METRIC);
    Vec::from_iter(is_comparison.then(|| path.metadata().unwrap().ino()))
}

#[test]
fn a_base_that_bf16_spoils_is_refused_before_a_step() {
    let model = tempfile::tempdir().unwrap();
    pythia(model.path(), 1000.0);
    let (summary, watch) = scenario(model.path(), json!({"dtype": "bfloat16"})).run();
    let refused = summary.unwrap_err().to_string();
    assert!(refused.contains("set `dtype: float32`") && watch.steps().is_empty(), "{refused}");
}

#[test]
#[ignore = "slow"]
fn other_runs_train_and_measure_their_base_once() {
    for (offset, keys, is_reported) in [
        (0.0, json!({"dtype": "bfloat16"}), false),
        (1000.0, json!({"dtype": "bfloat16", "allow_imprecise_gradient": true}), true),
        (1000.0, json!({"dtype": "bfloat16", "defaults_edition": 1}), true),
        (1000.0, json!({"dtype": "float32"}), false),
    ] {
        let [model, cache] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        pythia(model.path(), offset);
        let [first, second] = [(); 2].map(|()| {
            let mut run = scenario(model.path(), keys.clone());
            run.order.data.cache = Some(cache.path().to_owned());
            let (summary, watch) = run.run();
            summary.unwrap();
            // The check of the result warns, from the metric.
            assert!(!watch.logged("set `dtype: float32`"), "{keys}");
            assert_eq!(watch.steps()[0].extra.contains_key(METRIC), is_reported, "{keys}");
            comparisons(cache.path())
        });
        assert_eq!(first.len(), usize::from(keys["dtype"] == "bfloat16"));
        assert_eq!(first, second);
    }
}
