//! Whole runs on the families with recurrent layers, experts or further embeddings.

use std::path::PathBuf;

use serde_json::{Value, json};

use crate::curves::{self, Point, Reference};
use crate::interruption::resumes;
use crate::preference::{assert_follows, reference};
use crate::{Scenario, fixture};

/// One model for each kind of layer.
pub(crate) const MODELS: [&str; 9] = [
    "apertus1p5",
    "muse_glimmer",
    "qwen3_5_moe-text",
    "qwen4_moe-text",
    "gemma4-text",
    "gpt_oss-tied",
    "granite_hybrid-dense",
    "lfm2_moe",
    "olmo3-tied",
];

fn model(name: &str) -> PathBuf {
    fixture(&format!("families/{name}/model"))
}

/// Returns a run on twelve short rows, which lie in `folder`.
pub(crate) fn scenario(name: &str, folder: &tempfile::TempDir, keys: &Value) -> Scenario {
    let row = |row: usize| {
        let ids: Vec<_> = (0..5 + row).map(|i| 3 + (i * i + 7 * row) % 60).collect();
        json!({"input_ids": ids, "labels": ids}).to_string() + "\n"
    };
    let rows = folder.path().join("rows.jsonl");
    std::fs::write(&rows, (0..12).map(row).collect::<String>()).unwrap();
    let mut recipe = json!({"max_length": 32, "per_device_train_batch_size": 2, "max_steps": 9, "learning_rate": 3e-3, "save_steps": 2, "save_total_limit": 10});
    // Random weights amplify any rounding.
    recipe["allow_imprecise_gradient"] = true.into();
    recipe.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    Scenario::new(&model(name), &rows, recipe)
}

#[test]
fn a_run_says_that_it_leaves_out_the_dropout_of_its_base() {
    let folder = tempfile::tempdir().unwrap();
    let (summary, watch) = scenario("gpt2-untied", &folder, &json!({"max_steps": 1})).run();
    summary.unwrap();
    assert!(watch.logged("not applied (attn_pdrop 0.1, embd_pdrop 0.1, resid_pdrop 0.1)"));
}

#[test]
fn dpo_on_recurrent_layers_follows_trl() {
    let (scenario, expected) = reference(&model("qwen3_5-text"), "qwen3_5-text", "dpo_sigmoid", 6);
    assert_follows("dpo", &scenario, &expected);
}

#[test]
fn ten_steps_of_lora_follow_peft() {
    for name in ["apertus", "apertus1p5", "lfm2_vl", "lfm3_vl", "mellum", "muse_glimmer"] {
        let folder = fixture(&format!("families/{name}"));
        let Reference::<Point> { rows, recipe, steps } = Reference::read(&folder, "lora");
        let mut scenario = Scenario::new(&model(name), &folder.join(rows), recipe);
        scenario.order.init_adapter = Some(folder.join("lora.init"));
        curves::assert_follows(name, &scenario, &steps);
    }
}

#[test]
fn a_head_that_is_shorter_than_the_embedding_limits_the_tokens_of_rows() {
    let folder = tempfile::tempdir().unwrap();
    let keys =
        json!({"max_steps": 1, "max_length": 32, "modules_to_save": ["embed_tokens", "lm_head"]});
    let scenario = scenario("apertus1p5", &folder, &keys);
    assert_eq!(scenario.steps().len(), 1);
    let rows = folder.path().join("rows.jsonl");
    std::fs::write(&rows, json!({"input_ids": [3, 512, 4]}).to_string()).unwrap();
    let error = Scenario::new(&model("apertus1p5"), &rows, keys).run().0.unwrap_err().to_string();
    assert!(error.contains("is 512, expected 0 to 511"), "{error}");
}

#[test]
#[ignore = "slow"]
fn resumed_runs_equal_uninterrupted_ones() {
    let folder = tempfile::tempdir().unwrap();
    for (name, keys, file) in [
        ("qwen3_5_moe-text", json!({"packing": true}), "adapter_model.safetensors"),
        ("qwen4_moe-text", json!({"use_peft": false}), "model.safetensors"),
        ("gemma4-text", json!({"use_peft": false, "dtype": "bfloat16"}), "model.safetensors"),
        ("apertus1p5", json!({"use_peft": false}), "model.safetensors"),
        ("gpt2-untied", json!({"use_peft": false}), "model.safetensors"),
        ("gpt_neox-tied", json!({}), "adapter_model.safetensors"),
        ("gpt_oss-tied", json!({"use_peft": false}), "model.safetensors"),
    ] {
        resumes(|| scenario(name, &folder, &keys), file);
    }
}

#[test]
#[ignore = "slow"]
fn every_method_lowers_the_loss_of_a_repeated_batch() {
    let folder = tempfile::tempdir().unwrap();
    let methods = [
        json!({"load_in_4bit": true, "dtype": "bfloat16"}),
        json!({"load_in_8bit": true, "lora_dropout": 0.1}),
        json!({"use_dora": true, "target_modules": ["q_proj", "v_proj"]}),
        json!({"peft_type": "IA3", "learning_rate": 0.05}),
        json!({"use_peft": false, "dtype": "bfloat16", "gradient_checkpointing": true}),
    ];
    for (name, mut keys) in
        MODELS.into_iter().flat_map(|name| methods.clone().map(|keys| (name, keys)))
    {
        (keys["per_device_train_batch_size"], keys["max_steps"]) = (12.into(), 3.into());
        eprintln!("{name} {keys}");
        let steps = scenario(name, &folder, &keys).steps();
        assert!(steps[2].loss < steps[0].loss, "{} to {}", steps[0].loss, steps[2].loss);
    }
}
