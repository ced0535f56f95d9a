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

#[test]
fn a_job_is_shown_although_the_card_of_its_parent_is_lost() {
    fn remove_cards(folder: &Path) {
        let is_card = |text: String| text.contains("\"adapter_evaluations\"");
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                remove_cards(&path);
            } else if fs::read_to_string(&path).is_ok_and(is_card) {
                fs::remove_file(path).unwrap();
            }
        }
    }
    let lab = Lab::new(1);
    let (_agent, ann) = (lab.agent(), lab.user("ann"));
    recipe(&ann, "ship", "A ship.", &json!({"max_steps": 1}));
    ann.json("submit ship.json --wait");
    ann.json("model register 1 tone");
    recipe(&ann, "boat", "A boat.", &json!({"max_steps": 1, "init_adapter": "model:tone@1"}));
    ann.json("submit boat.json --wait");
    ann.json("job remove 1");
    let whole = ann.json("job show 2");
    assert_eq!(whole["provenance"]["earlier_stages"][0]["name"], "ship");
    assert_eq!(whole.get("provenance_error"), None);

    remove_cards(&lab.data(0).join("blobs"));
    let shown = ann.json("job show 2");
    assert_eq!(shown["provenance"]["data"], whole["provenance"]["data"]);
    assert_eq!(shown["provenance"]["parents"], json!(["model:tone@1"]));
    let error = shown["provenance_error"].as_str().unwrap();
    assert!(error.starts_with("the card of ") && error.contains("tone@1"), "{error}");
    let text = ann.says("job show 2");
    assert!(text.contains("unknown: the card of ") && text.contains("boat.jsonl"), "{text}");
}
