//! Logits of every family, compared with those of candle-transformers.

use fleetune_model::{KvCache, Model, reference, save};
use serde_json::json;

use crate::{Host, fixture};

fn assert_close(family: &str, found: &[f32], expected: &[f32]) {
    assert_eq!(found.len(), expected.len());
    for (found, expected) in found.iter().zip(expected) {
        assert!((found - expected).abs() < 1e-4, "{family}: a logit is {found}, not {expected}");
    }
}

#[test]
fn logits_are_those_of_candle_transformers() {
    let tokens = [1, 17, 50, 3];
    let families = [
        "llama",
        "llama-tied",
        "llama3rope",
        "mistral",
        "qwen2",
        "qwen3",
        "phi3",
        "gemma",
        "gemma2",
        "gemma3",
    ];
    let tiny = families.map(|it| format!("models/tiny-{it}"));
    let later = ["granite", "lfm2", "olmo2", "phi", "qwen3_moe-tied", "smollm3", "smollm3-untied"]
        .map(|it| format!("families/{it}/model"));
    let wrapped = ["qwen2_5_vl", "qwen3_vl"].map(|it| format!("vision/{it}/model"));
    for family in tiny.iter().chain(&later).chain(&wrapped) {
        let folder = fixture(family);
        let expected = reference::next_logits(&folder, &tokens).unwrap();
        let found = Model::load(&folder).unwrap().step(&tokens, &mut KvCache::new()).unwrap();
        assert_close(family, &found.to_vec1().unwrap(), &expected);
    }
}

#[test]
fn a_model_that_candle_transformers_lacks_is_refused_without_its_weights() {
    for (family, part) in [
        ("gpt_oss", "lacks the family `gpt_oss`"),
        ("gemma4", "lacks the family `gemma4"),
        ("gemma3", "with RoPE scaling"),
        ("granite-untied", "with biases"),
        ("granite_hybrid-dense", "with Mamba layers"),
        ("lfm2-untied", "with `conv_bias`"),
        ("qwen3_moe", "with `mlp_only_layers`"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let config = fixture(&format!("families/{family}/model/config.json"));
        std::fs::copy(config, folder.path().join("config.json")).unwrap();
        let error = reference::next_logits(folder.path(), &[1]).unwrap_err().to_string();
        assert!(error.contains(part), "{family}: {error}");
    }
}

#[test]
fn a_model_that_releases_compare_is_not_refused() {
    for (family, key, value) in [
        ("llama", "attention_bias", json!(true)),
        ("gemma3", "rope_scaling", json!({"rope_type": "linear", "factor": 8.0})),
    ] {
        let text = std::fs::read(fixture(&format!("models/tiny-{family}/config.json"))).unwrap();
        let mut config: serde_json::Value = serde_json::from_slice(&text).unwrap();
        config.as_object_mut().unwrap().retain(|name, _| name != "rope_parameters");
        config[key] = value;
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("config.json"), config.to_string()).unwrap();
        let spec =
            fleetune_model::reference::comparable::Comparable::read(folder.path()).unwrap().spec;
        assert!(spec.attention_bias || spec.rope_scaling.is_some(), "{family}");
    }
}

#[test]
fn granite_4_without_mamba_layers_has_the_logits_of_candle_transformers() {
    let text = std::fs::read(fixture("families/granite_hybrid-dense/model/config.json")).unwrap();
    let mut config: serde_json::Value = serde_json::from_slice(&text).unwrap();
    config["layer_types"][1] = json!("full_attention");
    config["tie_word_embeddings"] = json!(true);
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    std::fs::write(folder.join("config.json"), config.to_string()).unwrap();
    save(folder, &Model::random(folder, 5).unwrap(), folder).unwrap();
    let tokens = [1, 17, 50, 3];
    let found = Model::load(folder).unwrap().step(&tokens, &mut KvCache::new()).unwrap();
    let expected = reference::next_logits(folder, &tokens).unwrap();
    assert_close("granitemoehybrid", &found.to_vec1().unwrap(), &expected);
}

#[test]
fn logits_of_the_training_pass_are_those_of_candle_transformers() {
    let tokens = [1, 17, 250, 3, 99, 180, 42, 42, 7];
    for family in ["llama", "qwen2"] {
        let config = json!({
            "model_type": family, "hidden_act": "silu", "hidden_size": 96, "intermediate_size": 200,
            "vocab_size": 256, "num_hidden_layers": 3, "num_attention_heads": 6,
            "num_key_value_heads": 2, "rms_norm_eps": 1e-6, "rope_theta": 50000.0,
            "max_position_embeddings": 64, "tie_word_embeddings": false,
            "max_window_layers": 3, "use_sliding_window": false,
        });
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::fs::write(folder.join("config.json"), config.to_string()).unwrap();
        let model = Model::random(folder, 5).unwrap();
        save(folder, &model, folder).unwrap();
        let found = model.logits(&tokens).unwrap().host().to_vec2().unwrap();
        let expected = reference::next_logits(folder, &tokens).unwrap();
        assert_close(family, &found[tokens.len() - 1], &expected);
    }
}
