//! Files and rows of splits, against `datasets` and where it has no answer.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_data::{LocalFolder, Request, Selection, Wanted, released_files, select};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Writes a folder `set` whose files have two to four rows, as `make_splits.py` does.
fn laid_out(names: &[&str], card: &Value) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    let write = |name: &str, text: String| {
        let path = root.path().join("set").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    for (index, name) in names.iter().enumerate() {
        let texts = (0..2 + index % 3).map(|row| format!("r{index}.{row}"));
        let lines: Vec<String> = match name.ends_with("csv") {
            true => ["text".to_owned()].into_iter().chain(texts).collect(),
            false => texts.map(|text| json!({"text": text}).to_string()).collect(),
        };
        write(name, lines.join("\n") + "\n");
    }
    if card.as_array().is_some_and(|configs| !configs.is_empty()) {
        write("README.md", format!("---\nconfigs: {card}\n---\n"));
    }
    root
}

fn selected(
    root: &TempDir,
    path: &str,
    config: Option<&str>,
    wanted: &Wanted,
) -> Result<Selection, String> {
    let request = Request { title: "set", config, wanted, slices: &root.path().join("slices") };
    let found =
        LocalFolder::open(&root.path().join(path)).and_then(|mut it| select(&mut it, &request));
    found.map_err(|error| error.to_string())
}

fn split(text: &str) -> Wanted {
    Wanted::Split(text.into())
}

fn rows(files: &[PathBuf]) -> Vec<String> {
    let text: String = files.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let row = |line: &str| match serde_json::from_str::<Value>(line) {
        Ok(row) => row["text"].as_str().unwrap().to_owned(),
        Err(_) => line.to_owned(),
    };
    text.lines().filter(|line| *line != "text").map(row).collect()
}

#[test]
fn rows_and_their_order_are_those_of_datasets() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/splits/splits.jsonl");
    let mut compared = 0;
    for line in fs::read_to_string(path).unwrap().lines() {
        let case: Value = serde_json::from_str(line).unwrap();
        let names = case["names"].as_array().unwrap().iter().map(|name| name.as_str().unwrap());
        let root = laid_out(&names.collect::<Vec<_>>(), &case["card"]);
        for (asked, expected) in case["rows"].as_object().unwrap() {
            let found = selected(&root, "set", case["config"].as_str(), &split(asked));
            match expected.as_str().unwrap() {
                "" => assert!(found.unwrap_err().contains("has no row"), "{asked} of {line}"),
                expected => {
                    let found = found.unwrap_or_else(|error| panic!("{error}: {asked} of {line}"));
                    assert_eq!(rows(&found.files).join(" "), expected, "{asked} of {line}");
                }
            }
            compared += 1;
        }
    }
    assert!(compared > 600, "{compared}");
}

#[test]
fn layouts_that_datasets_refuses_or_misreads_give_the_meant_files() {
    let shards = ["data/train_sft-00000-of-00001.jsonl", "data/test_sft-00000-of-00001.jsonl"];
    for (names, config, asked, expected) in [
        (&["Train.csv", "Test.csv"][..], None, "train", "Train.csv"),
        (&["train.csv", "test.jsonl"], None, "test", "test.jsonl"),
        (&["train_sft.jsonl", "train_gen.jsonl"], None, "train_sft", "train_sft.jsonl"),
        (&["train.jsonl", "dev.jsonl"], None, "dev", "dev.jsonl"),
        (&["rows.jsonl", "a.txt", "b.txt", "~$open.xlsx"], None, "train", "rows.jsonl"),
        (&["main/train.csv", "other/train.csv"], Some("main"), "train", "main/train.csv"),
        (&["train.jsonl"], Some("default"), "train", "train.jsonl"),
        (&["train.jsonl", "test.jsonl"], None, "all", "train.jsonl test.jsonl"),
        (&shards, None, "train", shards[0]),
    ] {
        let found = selected(&laid_out(names, &Value::Null), "set", config, &split(asked));
        assert_eq!(found.unwrap().chosen.join(" "), expected, "{names:?}");
    }
}

#[test]
fn markdown_gives_the_rows_only_of_a_folder_without_others() {
    for (names, chosen, left_out) in [
        (&["a.md", "b/c.md", "b/README.md", "LICENSE.md"][..], "a.md b/c.md", ""),
        (&["train.md", "test.md"], "train.md", "test.md"),
        (&["train/a.md", "test/b.md"], "train/a.md", "test/b.md"),
        (&["intro.md", "training.md"], "intro.md training.md", ""),
        (&["dev/build.md", "faq.md"], "dev/build.md faq.md", ""),
        (&["evaluation.md", "testing.md"], "evaluation.md testing.md", ""),
        (&["train.md", "a.md", "b.txt"], "b.txt", "a.md train.md"),
    ] {
        let found = selected(&laid_out(names, &Value::Null), "set", None, &split("train")).unwrap();
        assert_eq!([found.chosen.join(" "), found.left_out.join(" ")], [chosen, left_out]);
    }
    let card = json!([{"config_name": "default", "data_files": "*"}]);
    for (names, chosen) in [(&["a.md"][..], "a.md"), (&["a.md", "b.md", "c.txt"], "c.txt")] {
        let found = selected(&laid_out(names, &card), "set", None, &split("train")).unwrap();
        assert_eq!(found.chosen, [chosen]);
    }
}

#[test]
fn the_held_out_split_is_never_the_training_split_without_saying_so() {
    let sft =
        ["train_sft", "test_sft", "test_gen"].map(|it| format!("data/{it}-00000-of-00001.jsonl"));
    let sft = sft.each_ref().map(String::as_str);
    for (names, training, expected, lacks) in [
        (&["train.jsonl", "test.jsonl", "val.jsonl"][..], "train[:1]", "val.jsonl", false),
        (&["train.jsonl", "eval.jsonl"], "train", "eval.jsonl", false),
        (&sft, "train_sft", sft[1], false),
        (&["a.jsonl"], "train", "a.jsonl", true),
        (&["train.jsonl", "test.jsonl"], "test", "test.jsonl", true),
    ] {
        let wanted = Wanted::HeldOut { training: training.into() };
        let found = selected(&laid_out(names, &Value::Null), "set", None, &wanted).unwrap();
        assert_eq!((found.chosen.join(" ").as_str(), found.lacks_held_out), (expected, lacks));
    }
}

#[test]
fn files_and_patterns_are_any_split_and_can_be_sliced() {
    let root = laid_out(&["a.jsonl", "deep/b.jsonl", "test.jsonl"], &Value::Null);
    let found = |path, asked| selected(&root, path, None, &split(asked));
    assert_eq!(rows(&found("set/test.jsonl", "train[1:3]").unwrap().files), ["r2.1", "r2.2"]);
    assert_eq!(rows(&found("set/**/?.jsonl", "any[1:-2]").unwrap().files), ["r0.1", "r1.0"]);
    // A slice names the lines of its source, and not the folder of this machine.
    let slice = fs::read_to_string(&found("set/a.jsonl", "train[1:]").unwrap().files[0]).unwrap();
    assert!(slice.contains("\"a.jsonl: line 2\""), "{slice}");
    assert_eq!(found("set", "test").unwrap().left_out, ["a.jsonl", "deep/b.jsonl"]);
    for (path, asked, expected) in [
        ("set", "train", "belongs to the split `train`; its splits are test"),
        ("set/a.jsonl", "train+test", "would repeat its rows"),
        ("set/a.jsonl", "train[5:]", "has no row"),
        ("set/x*", "train", "the pattern finds no file"),
        ("set/***", "train", "no pattern"),
    ] {
        let error = found(path, asked).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn the_hidden_files_of_macos_are_no_data() {
    let root = laid_out(&["a.jsonl"], &Value::Null);
    let found = |path| selected(&root, path, None, &split("train")).unwrap().files;
    let before = found("set/*");
    for name in ["._a.jsonl", ".DS_Store"] {
        fs::write(before[0].with_file_name(name), b"\0\x05\x16\x07").unwrap();
    }
    for path in ["set/*", "set/*.jsonl", "set/**/*", "set"] {
        assert_eq!(found(path), before, "{path}");
    }
}

#[test]
fn a_card_with_several_configurations_needs_a_choice() {
    let card = json!([
        {"config_name": "a", "data_files": "a.jsonl", "field": "data"},
        {"config_name": "b", "data_files": "none/*"},
        {"config_name": "d", "data_files": ["a.jsonl", "gone.jsonl"]},
    ]);
    let root = laid_out(&["a.jsonl"], &card);
    let found = |config| selected(&root, "set", config, &split("train"));
    assert!(found(None).unwrap_err().contains("several configurations: a, b"));
    assert!(found(Some("c")).unwrap_err().contains("expected one of a, b"));
    assert!(found(Some("b")).unwrap_err().contains("the split `train` has no file"));
    assert!(found(Some("d")).unwrap_err().contains("gone.jsonl, which is missing"));
    assert!(found(Some("a")).unwrap().notes[0].contains("`field` is ignored"));
}

#[test]
fn a_saved_data_set_is_what_its_state_lists() {
    let names = ["train/data-0.arrow", "train/cache-1f.arrow", "held/data-0.arrow"];
    let root = laid_out(&names, &Value::Null);
    let write =
        |name: &str, value: Value| fs::write(root.path().join("set").join(name), value.to_string());
    write("dataset_dict.json", json!({"splits": ["train", "held"]})).unwrap();
    for name in ["train/state.json", "held/state.json"] {
        write(name, json!({"_data_files": [{"filename": "data-0.arrow"}]})).unwrap();
    }
    let chosen = |path, asked| selected(&root, path, None, &split(asked)).map(|it| it.chosen);
    assert_eq!(chosen("set", "held+train").unwrap(), [names[2], names[0]]);
    assert_eq!(chosen("set/held", "train").unwrap(), ["data-0.arrow"]);
    fs::remove_file(root.path().join("set").join(names[0])).unwrap();
    assert!(chosen("set", "train").unwrap_err().contains("train/data-0.arrow is missing"));
}

#[test]
fn the_releases_read_every_path_with_the_word() {
    let root = laid_out(&["data/train-00000-of-00001.jsonl", "raw/train.csv"], &Value::Null);
    let mut folder = LocalFolder::open(&root.path().join("set")).unwrap();
    assert_eq!(released_files(&mut folder, false, None, "train").unwrap().len(), 2);
    assert_eq!(selected(&root, "set", None, &split("train")).unwrap().files.len(), 1);
}

#[test]
fn a_configuration_of_a_single_file_gets_a_warning() {
    let root = laid_out(&["a.jsonl"], &Value::Null);
    let notes = |config| selected(&root, "set/a.jsonl", config, &split("train")).unwrap().notes;
    assert!(notes(None).is_empty());
    assert!(notes(Some("main"))[0].contains("`dataset_config` has no effect"));
}
