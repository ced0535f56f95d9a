//! Runs that compute a common prompt once, compared with TRL, which computes every row whole
//! (`tests/fixtures/shared_prompts/make_runs.py`).

use std::fs;

use fleetune_shared::{ByteSize, StepMetrics};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::curves::{Point, furthest};
use crate::interruption::{recipe, resumes};
use crate::{Scenario, fixture};

/// Ten steps of TRL, and its loss on all rows after them.
#[derive(Deserialize)]
struct Reference {
    model: String,
    adapter: String,
    rows: String,
    recipe: Value,
    steps: Vec<Point>,
    eval_loss: f64,
}

fn saved_tokens(step: &StepMetrics) -> f64 {
    step.extra.get("shared_tokens").copied().unwrap_or(0.0)
}

/// Compares the run `name` with TRL's. It must save tokens in every step, and the fraction
/// `least_saved` of all.
fn follows(name: &str, least_saved: f64) {
    let folder = fixture("shared_prompts");
    let text = fs::read_to_string(folder.join(format!("{name}.json"))).unwrap();
    let expected: Reference = serde_json::from_str(&text).unwrap();
    let (rows, mut keys) = (folder.join(&expected.rows), expected.recipe);
    keys["dtype"] = json!("float32");
    keys["eval_dataset"] = json!("held.jsonl");
    keys["eval_strategy"] = json!("steps");
    keys["eval_steps"] = json!(10);
    keys["per_device_eval_batch_size"] = keys["per_device_train_batch_size"].clone();
    let mut scenario = Scenario::new(&fixture(&expected.model), &rows, keys);
    scenario.order.init_adapter = Some(fixture(&expected.adapter));
    scenario.order.data.held_out = vec![rows];

    let (summary, watch) = scenario.run();
    let (summary, steps) = (summary.unwrap(), Vec::from_iter(watch.steps().into_iter().cloned()));
    let (loss, norm) = furthest(&steps, &expected.steps);
    assert!(loss < 1e-4 && norm < 1e-4, "loss off by {loss:e}, gradient norm by {norm:e}");
    let eval_loss = summary.eval_loss_last.unwrap();
    assert!((eval_loss / expected.eval_loss - 1.0).abs() < 1e-4, "validation loss {eval_loss}");

    assert!(steps.iter().all(|step| saved_tokens(step) > 0.0), "{steps:?}");
    let saved: f64 = steps.iter().map(saved_tokens).sum();
    let computed: f64 = steps.iter().map(|step| step.extra["computed_tokens"]).sum();
    assert_eq!(saved + computed, summary.tokens as f64);
    assert!(saved >= least_saved * (saved + computed), "{saved} saved, {computed} computed");
    let report: Value = serde_json::from_slice(&scenario.bytes("report.json")).unwrap();
    assert_eq!(report["shared_tokens"].as_f64(), Some(saved));
    assert!(watch.logged("common prompts saved"));
}

#[test]
fn one_system_prompt_follows_trl() {
    follows("one_prompt", 0.5);
}

#[test]
fn two_system_prompts_follow_trl() {
    follows("two_prompts", 0.4);
}

#[test]
fn micro_batches_of_one_row_follow_trl() {
    follows("single_rows", 0.3);
}

/// `.ci/run all` also runs it behind the stand-in for a GPU.
#[test]
fn a_window_shorter_than_the_prompts_follows_trl() {
    follows("window", 0.4);
}

/// `.ci/run all` also runs the three hybrids behind the stand-in.
#[test]
fn a_hybrid_with_the_delta_rule_follows_trl() {
    follows("qwen3_5", 0.4);
}

#[test]
fn a_hybrid_with_convolutions_follows_trl() {
    follows("lfm2", 0.4);
}

#[test]
fn a_hybrid_with_mamba_follows_trl() {
    follows("mamba2", 0.4);
}

/// Each step has equal and different images behind equal tokens, and trains the tower. The text
/// before the images would save only a fifth.
#[test]
fn images_with_positions_on_three_axes_follow_trl() {
    follows("qwen3_vl", 0.25);
}

#[test]
fn images_whose_tokens_see_each_other_follow_trl() {
    follows("gemma3", 0.25);
}

#[test]
#[ignore = "slow"]
fn a_run_that_shares_resumes_bit_for_bit() {
    let (model, rows) = (fixture("models/tiny-llama"), fixture("shared_prompts/two_prompts.jsonl"));
    let begin = || Scenario::new(&model, &rows, recipe(json!({"r": 4})));
    assert!(begin().steps().iter().all(|step| saved_tokens(step) > 0.0));
    resumes(begin, "adapter_model.safetensors");
}

#[test]
#[ignore = "slow"]
fn a_hybrid_shares_after_a_resume_only_if_its_checkpoint_says_so() {
    let model = fixture("families/qwen3_5-text/model");
    let keys = json!({"max_steps": 2, "max_length": 256, "per_device_train_batch_size": 4});
    for is_recorded in [true, false] {
        let rows = fixture("shared_prompts/small_vocabulary.jsonl");
        let mut scenario = Scenario::new(&model, &rows, keys.clone());
        scenario.order.pause_at = Some(0.5);
        assert!(saved_tokens(&scenario.steps()[0]) > 0.0);
        if !is_recorded {
            scenario.forget("recurrent_rows_share");
        }
        scenario.order.pause_at = None;
        scenario.order.resume_from = Some(scenario.order.out.clone());
        assert_eq!(saved_tokens(scenario.steps().last().unwrap()) > 0.0, is_recorded);
    }
}

/// Single rows share only in passes that grow, which the first attempt decides.
#[test]
#[ignore = "slow"]
fn a_run_keeps_its_passes_and_its_total_under_another_budget() {
    let (model, rows) = (fixture("models/tiny-llama"), fixture("shared_prompts/one_prompt.jsonl"));
    let keys = json!({
        "max_steps": 2, "max_length": 512, "per_device_train_batch_size": 1,
        "gradient_accumulation_steps": 4,
    });
    let [mut whole, mut moved] = [(); 2].map(|()| Scenario::new(&model, &rows, keys.clone()));
    whole.order.memory_bytes_budget = Some(ByteSize(1 << 40));
    let saved: f64 = whole.steps().iter().map(saved_tokens).sum();

    moved.order.pause_at = Some(0.5);
    assert_eq!(moved.steps().len(), 1);
    moved.order.pause_at = None;
    moved.order.resume_from = Some(moved.order.out.clone());
    moved.order.memory_bytes_budget = Some(ByteSize(1));
    assert_eq!(moved.steps().last().unwrap().extra["shared_tokens_total"], saved);
    let adapter = "adapter_model.safetensors";
    assert_eq!(moved.bytes(adapter), whole.bytes(adapter));
}

/// Returns the tokens that a step saves on four rows with 40 tokens in common.
fn saved_by(model: &str, mut keys: Value) -> f64 {
    let row = |own: i64| {
        let ids = Vec::from_iter((3..43).chain([own, 60]));
        let labels = Vec::from_iter(std::iter::repeat_n(-100, 41).chain([60]));
        json!({"input_ids": ids, "labels": labels}).to_string() + "\n"
    };
    let folder = tempfile::tempdir().unwrap();
    let rows = folder.path().join("rows.jsonl");
    fs::write(&rows, (50..54).map(row).collect::<String>()).unwrap();
    keys["max_steps"] = json!(1);
    keys["max_length"] = json!(42);
    keys["per_device_train_batch_size"] = json!(4);
    saved_tokens(&Scenario::new(&fixture(model), &rows, keys).steps()[0])
}

#[test]
fn rows_with_noise_share_nothing() {
    let saved = |keys| saved_by("models/tiny-llama", keys);
    assert_eq!(saved(json!({})), 120.0);
    assert_eq!(saved(json!({"lora_dropout": 0.1})), 0.0);
    assert_eq!(saved(json!({"neftune_noise_alpha": 5})), 0.0);
}

#[test]
fn experts_share_only_without_a_balancing_loss() {
    let saved = |keys| saved_by("families/qwen3_moe/model", keys);
    assert_eq!(saved(json!({"router_aux_loss_coef": 0})), 120.0);
    assert_eq!(saved(json!({"router_aux_loss_coef": 0.5})), 0.0);
    assert_eq!(saved(json!({})), 0.0, "the model's configuration has a weight");
}

#[test]
fn indexed_attention_and_long_rope_share_nothing() {
    for model in ["families/qwen4-text/model", "models/tiny-phi3-long"] {
        assert_eq!(saved_by(model, json!({})), 0.0, "{model}");
    }
}
