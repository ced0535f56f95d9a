//! Logits of every family, compared with those of candle-transformers.

use std::path::PathBuf;

use fleetune_model::{KvCache, Model, reference, save};
use serde_json::json;

use crate::Host;

fn assert_close(family: &str, found: &[f32], expected: &[f32]) {
    assert_eq!(found.len(), expected.len());
    for (found, expected) in found.iter().zip(expected) {
        assert!((found - expected).abs() < 1e-4, "{family}: a logit is {found}, not {expected}");
    }
}

#[test]
fn logits_are_those_of_candle_transformers() {
    let models: PathBuf =
        [env!("CARGO_MANIFEST_DIR"), "../../tests/fixtures/models"].iter().collect();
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
    for family in families {
        let folder = models.join(format!("tiny-{family}"));
        let expected = reference::next_logits(&folder, &tokens).unwrap();
        let found = Model::load(&folder).unwrap().step(&tokens, &mut KvCache::new()).unwrap();
        assert_close(family, &found.to_vec1().unwrap(), &expected);
    }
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
