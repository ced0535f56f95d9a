//! Registered models, from the registration to the removal of the last version.

mod access;
mod lab;
mod lifetime;
mod references;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use fleetune_tests::wait_until;
use serde_json::{Value, json};

use self::lab::{Lab, User};

/// The prompt of every row. It is one word, for a command line.
const PROMPT: &str = "Ahoy";

/// Writes `NAME.json`, a recipe that teaches `answer` in the one row of `NAME.jsonl`.
fn recipe(user: &User, name: &str, answer: &str, more: &Value) {
    let turn = |role, content| json!({"role": role, "content": content});
    let row = json!({"messages": [turn("user", PROMPT), turn("assistant", answer)]});
    let rows = format!("{name}.jsonl");
    user.write(&rows, &format!("{row}\n"));
    let keys = json!({
        "name": name, "model_name_or_path": crate::small_model::small_model(), "max_length": 64,
        "dataset_name": rows, "eval_dataset": rows, "max_steps": 12, "learning_rate": 0.02,
        "per_device_train_batch_size": 1,
    });
    user.write(&format!("{name}.json"), &crate::serving::with(keys, more).to_string());
}

/// Returns the hash of each file in a folder and below it, by the file's name.
fn hashes_in(folder: &Path) -> BTreeMap<String, String> {
    let mut hashes = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            hashes.extend(hashes_in(&entry.path()));
        // A coordinator may remove a blob meanwhile.
        } else if let Ok(content) = fs::read(entry.path()) {
            let name = entry.file_name().into_string().unwrap();
            hashes.insert(name, blake3::hash(&content).to_string());
        }
    }
    hashes
}

#[test]
fn a_version_keeps_its_files_until_it_is_removed() {
    let lab = Lab::new(1);
    let (_agent, ann) = (lab.agent(), lab.user("ann"));
    recipe(&ann, "ship", "A ship.", &json!({"max_steps": 1}));
    ann.json("submit ship.json --wait");
    ann.json("adapters pull 1 --out of-job");
    assert_eq!(ann.json("model register 1 tone")["reference"], "model:tone@1");
    let provenance = ann.json("job show 1")["provenance"].clone();
    assert_eq!(provenance["fleetune_version"], env!("CARGO_PKG_VERSION"));
    assert_eq!([&provenance["data"][0]["rows"], &provenance["data"][1]["rows"]], [1, 1]);
    fs::copy(ann.path("ship.jsonl"), ann.path("renamed.jsonl")).unwrap();
    assert_eq!(ann.json("job list --data renamed.jsonl")[0]["id"], 1);
    assert_eq!(ann.json("job list --data ship.json"), json!([]));
    ann.json("job remove 1");
    lab.admin.json("coordinator gc");
    assert_eq!(ann.json("model show tone")["versions"][0]["provenance"], provenance);
    assert_eq!(ann.json("model list --data renamed.jsonl")[0]["matching"], json!([1]));
    assert_eq!(ann.json("model list --base lab/other"), json!([]));

    ann.json("adapters pull model:tone --out of-version");
    let [of_job, of_version] = ["of-job", "of-version"].map(|it| hashes_in(&ann.path(it)));
    let weights = &of_job["adapter_model.safetensors"];
    assert_eq!(of_version["adapter_model.safetensors"], *weights);
    let base = &hashes_in(&crate::small_model::small_model())["model.safetensors"];
    let is_stored = |hash: &String| lab.blobs(0).contains(hash);
    assert!(is_stored(weights) && is_stored(base));

    assert!(ann.json("model remove tone")["bytes_freed"].as_u64().unwrap() > 0);
    wait_until("the files to go", || !is_stored(weights) && !is_stored(base));
}
