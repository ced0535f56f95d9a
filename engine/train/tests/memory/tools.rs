//! Estimates of GRPO whose completions are filled by the results of tools.

use std::fs;
use std::path::Path;

use fleetune_model::{expected_tensors, spec_of};
use fleetune_shared::{Device, Recipe, StepMetrics, TrainOrder, TrainerEvent};
use fleetune_test_support::in_child_process;
use fleetune_test_support::sparse::write_weights;
use fleetune_train::Observer;
use fleetune_train::result_cache::KnownHashes;
use fleetune_train::run::train_with;
use safetensors::SafeTensors;
use serde_json::{Value, json};

use crate::estimate::device;
use crate::lookup_tool::{Body, toolbox};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/tools");
const COMPLETION_TOKENS: usize = 512;
/// A call and the marks around its result leave three tokens for the answer. Each digit is a token, and
/// the digits differ so that the rewards of a group do.
const FILLING: Body = |episode, _| Ok((episode % 10).to_string().repeat(COMPLETION_TOKENS - 36));

struct Steps(Vec<StepMetrics>);

impl Observer for Steps {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Step(metrics) = event {
            self.0.push(metrics);
        }
    }
}

/// Writes the model that calls `lookup` with more heads, neurons and layers. The new weights are 0, so the
/// model answers as before, but its tensors outweigh the constants of an estimate.
fn write_widened(folder: &Path) {
    let tiny = Path::new(FIXTURES).join("model");
    for name in ["tokenizer.json", "tokenizer_config.json", "chat_template.jinja"] {
        fs::copy(tiny.join(name), folder.join(name)).unwrap();
    }
    let mut config: Value =
        serde_json::from_slice(&fs::read(tiny.join("config.json")).unwrap()).unwrap();
    config["intermediate_size"] = 2048.into();
    config["num_hidden_layers"] = 4.into();
    config["num_attention_heads"] = 16.into();
    config["num_key_value_heads"] = 16.into();
    fs::write(folder.join("config.json"), config.to_string()).unwrap();
    let file = fs::read(tiny.join("model.safetensors")).unwrap();
    let weights = SafeTensors::deserialize(&file).unwrap();
    let widened = |(name, shape): (String, Vec<usize>)| {
        let mut bytes = vec![0; 4 * shape.iter().product::<usize>()];
        if let Ok(old) = weights.tensor(&name) {
            let [from, to] = [old.shape(), &shape].map(|shape| 4 * shape[shape.len() - 1]);
            for (row, old) in bytes.chunks_mut(to).zip(old.data().chunks(from)) {
                row[..from].copy_from_slice(old);
            }
        }
        (name, "F32", shape, bytes)
    };
    let tensors = expected_tensors(&spec_of(folder).unwrap()).into_iter().map(widened).collect();
    write_weights(&folder.join("model.safetensors"), tensors, None);
}

/// Runs one step, and checks that the estimate covers its peak. Its tensors may exceed the peak by the
/// share `apart`.
fn assert_estimated(micro_batch: usize, accumulation: usize, checkpointing: &str, apart: f64) {
    let folder = tempfile::tempdir().unwrap();
    write_widened(folder.path());
    let keys = json!({
        "task": "grpo", "model_name_or_path": "m", "dataset_name": "d", "tools": ["lookup.py:lookup"],
        "rewards": [{"expression": "completion_ids | sum"}], "dtype": "float32", "max_steps": 1,
        "save_steps": 0, "num_generations": 4, "per_device_train_batch_size": micro_batch,
        "gradient_accumulation_steps": accumulation, "gradient_checkpointing": checkpointing,
        "max_prompt_length": 112, "max_completion_length": COMPLETION_TOKENS,
    });
    let order = TrainOrder {
        recipe: Recipe::read(&keys.to_string()).unwrap(),
        model: folder.path().into(),
        data: Path::new(FIXTURES).join("questions.jsonl").into(),
        init_adapter: None,
        out: folder.path().join("out"),
        resume_from: None,
        device: device(),
        memory_bytes_limit: None,
        memory_bytes_budget: None,
        pause_at: None,
        reward_models: Vec::new(),
    };
    let (tools, mut steps) = (toolbox(FILLING, false, None), Steps(Vec::new()));
    let summary = train_with(&order, &KnownHashes::default(), Some(&tools), &mut steps).unwrap();
    let metrics = &steps.0[0].extra;
    // Each completion has read its result, and is learned.
    assert_eq!((metrics["tools/turns"], metrics["frac_reward_zero_std"]), (2.0, 0.0));

    let (peak, estimate) = (summary.memory_bytes_peak, summary.estimate.unwrap());
    // The peak on a GPU includes the driver's memory.
    let driver = if device() == Device::Cuda { estimate.runtime.0 } else { 0 };
    let excess = (estimate.total().0 - estimate.runtime.0) as f64 / (peak.0 - driver) as f64 - 1.0;
    eprintln!("peak {peak}, estimate {}, {:+.1} %", estimate.total(), 100.0 * excess);
    assert!(peak <= estimate.total() && excess <= apart, "{:?}", estimate.parts());
}

#[test]
#[ignore = "slow"]
fn the_estimate_of_a_pass_counts_the_tokens_of_results() {
    // The estimate allows for four different prompts, and for completions whose tokens are all learned.
    in_child_process(&[], || assert_estimated(4, 1, "none", 0.6));
}

#[test]
#[ignore = "slow"]
fn the_estimate_of_a_rollout_counts_the_tokens_of_results() {
    in_child_process(&[], || assert_estimated(1, 8, "block", 0.2));
}
