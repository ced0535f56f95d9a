//! Model for tests that do not depend on what a model knows.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use fleetune_tests::demo_asset;
use safetensors::SafeTensors;
use serde_json::Value;

/// Returns the folder of the demo's model with only its first layer, which is several times as
/// cheap to upload and to train.
pub(crate) fn small_model() -> PathBuf {
    static FOLDER: LazyLock<PathBuf> = LazyLock::new(write);
    FOLDER.clone()
}

fn write() -> PathBuf {
    let read = |name| fs::read(demo_asset("model").join(name)).expect(name);
    let mut config: Value = serde_json::from_slice(&read("config.json")).expect("JSON");
    config["num_hidden_layers"] = 1.into();
    let weights = read("model.safetensors");
    let mut tensors = SafeTensors::deserialize(&weights).expect("weights").tensors();
    tensors.retain(|(name, _)| !name.contains(".layers.") || name.contains(".layers.0."));

    let parent = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let folder = parent.join("one-layer/model");
    fs::create_dir_all(&folder).expect("a folder");
    for (name, bytes) in [
        ("config.json", config.to_string().into_bytes()),
        ("model.safetensors", safetensors::serialize(tensors, None).expect("weights")),
        ("tokenizer.json", read("tokenizer.json")),
        ("tokenizer_config.json", read("tokenizer_config.json")),
    ] {
        // Other test processes may be reading the file.
        if !fs::read(folder.join(name)).is_ok_and(|old| old == bytes) {
            let new = tempfile::NamedTempFile::new_in(parent).expect("a file");
            fs::write(&new, bytes).expect(name);
            new.persist(folder.join(name)).expect(name);
        }
    }
    folder
}
