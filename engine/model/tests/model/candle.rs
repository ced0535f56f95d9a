//! Logits of every family, compared with those of candle-transformers.

use std::path::PathBuf;

use fleetune_model::{KvCache, Model, reference};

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
        let found: Vec<f32> = found.to_vec1().unwrap();
        assert_eq!(found.len(), expected.len());
        let error = found.iter().zip(&expected).map(|(a, b)| (a - b).abs()).fold(0.0, f32::max);
        assert!(error < 1e-4, "{family}: logits are off by {error:e}");
    }
}
