//! Peaks of passes with many short rows behind one prompt. Such a pass has far more rows, labels and
//! keys than a micro-batch of the recipe.

use std::fs;
use std::path::Path;

use fleetune_shared::{Recipe, TrainOrder, TrainerEvent};
use fleetune_test_support::in_child_process;
use fleetune_train::{Observer, train};
use serde_json::json;

use crate::estimate::{FAMILIES, device, family};
use crate::llama::write_llama;

const ROWS: usize = 64;
/// Tokens that all rows begin with. Four more follow, three of them with labels.
const PROMPT: usize = 252;

/// Observer that counts the tokens that steps did not compute.
struct SavedTokens(f64);

impl Observer for SavedTokens {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Step(metrics) = event {
            self.0 += metrics.extra.get("shared_tokens").copied().unwrap_or(0.0);
        }
    }
}

fn llama(folder: &Path) {
    let config = json!({
        "model_type": "llama", "hidden_size": 256, "intermediate_size": 512, "num_hidden_layers": 2,
        "num_attention_heads": 4, "num_key_value_heads": 4, "vocab_size": 16384,
        "max_position_embeddings": 2048, "rms_norm_eps": 1e-5, "tie_word_embeddings": true,
    });
    fs::create_dir(folder).unwrap();
    write_llama(folder, &config);
}

fn write_rows(folder: &Path) {
    let row = |own: i64| {
        let ids = Vec::from_iter((3..).take(PROMPT).chain(own..own + 4));
        let mut labels = ids.clone();
        labels[..=PROMPT].fill(-100);
        json!({"input_ids": ids, "labels": labels}).to_string() + "\n"
    };
    fs::write(folder.join("rows.jsonl"), (1000..).take(ROWS).map(row).collect::<String>()).unwrap();
}

/// Trains one step on all rows, and validates on them.
fn assert_within_estimate(write_model: impl Fn(&Path), dtype: &str, checkpointing: &str) {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    write_model(&folder.join("model"));
    write_rows(folder);
    let keys = json!({
        "model_name_or_path": "model", "dataset_name": "rows.jsonl", "dataset_format": "tokenized",
        "eval_dataset": "held.jsonl", "eval_strategy": "steps", "eval_steps": 1,
        "per_device_train_batch_size": 2, "per_device_eval_batch_size": 2,
        "gradient_accumulation_steps": ROWS / 2, "max_length": PROMPT + 4, "max_steps": 1,
        "save_steps": 0, "dtype": dtype, "gradient_checkpointing": checkpointing,
        "allow_imprecise_gradient": true,
    });
    let mut order = TrainOrder {
        recipe: Recipe::read(&keys.to_string()).unwrap(),
        model: folder.join("model"),
        data: folder.join("rows.jsonl").into(),
        init_adapter: None,
        out: folder.join("out"),
        resume_from: None,
        device: device(),
        memory_bytes_limit: None,
        memory_bytes_budget: None,
        pause_at: None,
        reward_models: Vec::new(),
    };
    order.data.held_out = vec![folder.join("rows.jsonl")];
    let mut saved = SavedTokens(0.0);
    let summary = train(&order, &mut saved).unwrap();
    assert_eq!(saved.0, ((ROWS - 1) * PROMPT) as f64, "one pass holds all rows");
    let (peak, estimate) = (summary.memory_bytes_peak, summary.estimate.unwrap().total());
    eprintln!("{dtype}: peak {peak}, estimate {estimate}");
    assert!(peak <= estimate, "peak {peak}, estimate {estimate}");
}

#[test]
#[ignore = "slow"]
fn short_tails_in_f32_stay_within_the_estimate() {
    in_child_process(&[], || assert_within_estimate(llama, "float32", "block"));
}

/// `.ci/run all` also runs it behind the stand-in for a GPU.
#[test]
#[ignore = "slow"]
fn short_tails_in_bf16_stay_within_the_estimate() {
    in_child_process(&[], || assert_within_estimate(llama, "bfloat16", "auto"));
}

/// Each of the 64 rows repeats the prompt in a recurrence.
#[test]
#[ignore = "slow"]
fn short_tails_of_hybrids_stay_within_the_estimate() {
    in_child_process(&[], || {
        for (_, keys) in &FAMILIES[..3] {
            for (dtype, checkpointing) in [("float32", "block"), ("bfloat16", "none")] {
                assert_within_estimate(|it| drop(family(it.into(), keys)), dtype, checkpointing);
            }
        }
    });
}
