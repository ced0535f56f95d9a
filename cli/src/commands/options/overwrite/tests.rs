use std::any::TypeId;
use std::fs;
use std::os::unix::fs::symlink;

use clap::CommandFactory;

use super::super::earlier::{EARLIER, LINKED_BYTES_MIN};
use super::*;
use crate::commands::cli::Cli;
use crate::output::Mode;

const KEEP: OverwriteArgs = OverwriteArgs { overwrite: false };
const OVERWRITE: OverwriteArgs = OverwriteArgs { overwrite: true };

/// Temporary folder.
struct Home(tempfile::TempDir);

impl Home {
    /// Creates the files `names`, each with its name as its content.
    fn with(names: &str) -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        for name in names.split_whitespace() {
            fs::create_dir_all(home.at(name).parent().unwrap()).unwrap();
            fs::write(home.at(name), name).unwrap();
        }
        home
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.at(name)).unwrap()
    }

    fn put(&self, name: &str, content: &str) -> Result<(), Failure> {
        fs::write(self.at(name), content).map_err(|error| Failure::io(&self.at(name), &error))
    }
}

fn quiet() -> Output {
    Output::new(Mode::Quiet)
}

#[track_caller]
fn assert_refused<T>(output: Result<T, Failure>, why: &str) {
    let Err(Failure::Error(report)) = output else { panic!("not refused: {why}") };
    assert!(report.message.contains(why), "{}", report.message);
}

#[test]
fn an_input_file_is_refused_under_every_name() {
    let home = Home::with("data/rows.jsonl");
    let rows = home.at("data/rows.jsonl");
    symlink(&rows, home.at("soft")).unwrap();
    symlink(home.at("data"), home.at("linked")).unwrap();
    fs::hard_link(&rows, home.at("hard")).unwrap();
    for name in ["data/rows.jsonl", "soft", "hard", "linked/rows.jsonl", "new/../data/rows.jsonl"] {
        for args in [KEEP, OVERWRITE] {
            assert_refused(args.file("--out", &home.at(name), [&rows]), "also reads that file");
        }
    }
    // Two outputs of one command.
    assert_refused(KEEP.file("--out", &home.at("./a"), [home.at("a")]), "also reads that file");
}

#[test]
fn a_model_is_replaced_only_on_request() {
    let home = Home::with(
        "base/model.safetensors base/config.json old/pytorch_model.bin own/model.safetensors \
         base/report.json base/origin.json trl/checkpoint-500/state.json consolidated.gguf",
    );
    home.put("own/origin.json", r#"{"parents": []}"#).unwrap();
    for folder in ["base", "trl"] {
        home.put(&format!("{folder}/metrics.jsonl"), "").unwrap();
    }
    symlink(home.at("own"), home.at("link")).unwrap();
    for (name, why) in [
        ("own", "also reads"),
        ("link/", "also reads"),
        ("new/../own", "also reads"),
        ("base", "a model that Fleetune did not write"),
        ("old", "a model that Fleetune did not write"),
        ("trl", "checkpoints that Fleetune did not write"),
    ] {
        assert_refused(KEEP.folder_of_run(&home.at(name), [home.at("own")]), why);
        assert!(OVERWRITE.folder_of_run(&home.at(name), [home.at("own")]).is_ok(), "{name}");
    }
    for name in ["own", "base/run", "trl", ""] {
        assert!(KEEP.folder(&home.at(name), [home.at("base")]).is_ok(), "{name}");
    }
    let file = |name| KEEP.file("--out", &home.at(name), NO_INPUTS);
    assert_refused(file("base/config.json"), "is a file of a model");
    assert!(file("base/answers.jsonl").is_ok() && file("consolidated.gguf").is_ok());
}

#[test]
fn a_new_model_takes_the_place_of_an_adapter_and_the_reverse() {
    let (adapter, model) = (
        ["adapter_model.safetensors", "adapter_config.json"],
        ["model.safetensors", "config.json"],
    );
    for (old, new) in [(adapter, model), (model, adapter)] {
        let home = Home::with(&old.join(" "));
        home.put("origin.json", r#"{"parents": []}"#).unwrap();
        let users = ["model-old.safetensors", "adapter_model.safetensors.bak"];
        users.iter().for_each(|name| home.put(name, "mine").unwrap());
        let out = KEEP.folder(home.0.path(), NO_INPUTS).unwrap();
        out.write(&quiet(), || new.iter().try_for_each(|name| home.put(name, "new"))).unwrap();
        for name in old {
            assert!(!home.at(name).exists() && home.read(&format!(".earlier/1/{name}")) == name);
        }
        assert_eq!(users.map(|name| home.read(name)), ["mine"; 2]);
    }
}

#[test]
fn a_damaged_checkpoint_of_an_own_run_is_not_foreign() {
    let home = Home::with("checkpoint-2/manifest.json checkpoint-4/state.json");
    let run = || KEEP.folder_of_run(home.0.path(), NO_INPUTS);
    assert_refused(run(), "checkpoints that Fleetune did not write");
    let step = serde_json::json!({"step": 1, "loss": 1, "grad_norm": 1, "learning_rate": 1,
        "supervised_tokens": 1, "tokens_per_second": 1, "epoch": 1});
    home.put("metrics.jsonl", &step.to_string()).unwrap();
    assert!(run().is_ok());
    home.put("checkpoint-4/trainer_state.json", "{}").unwrap();
    assert_refused(run(), "checkpoints that Fleetune did not write");
}

#[test]
fn a_folder_is_refused_if_its_result_would_replace_an_input_in_it() {
    let home = Home::with("rows.jsonl completions.jsonl checkpoint-2/state.json");
    home.put("checkpoint-2/manifest.json", r#"{"kind": "checkpoint"}"#).unwrap();
    let run = |input| KEEP.folder_of_run(home.0.path(), [home.at(input)]);
    assert!(run("rows.jsonl").is_ok());
    assert_refused(run("completions.jsonl"), "completions.jsonl: the command also reads");
    assert_refused(run("checkpoint-2"), "also reads");
}

#[test]
fn a_changed_file_is_kept_and_its_other_names_do_not_change() {
    let large = "x".repeat(LINKED_BYTES_MIN as usize);
    for (name, content) in [("report.json", "mine"), ("README.md", "mine"), ("a.csv", &large)] {
        let home = Home::with("");
        home.put(name, content).unwrap();
        fs::hard_link(home.at(name), home.at("twin")).unwrap();
        symlink(home.at(name), home.at("link")).unwrap();
        let write = |args: OverwriteArgs, new: &str| {
            let file = args.file("--out", &home.at("link"), NO_INPUTS).unwrap();
            file.write_in_place(&quiet(), || home.put("link", new)).unwrap();
            fs::read_dir(home.at(EARLIER)).unwrap().count()
        };
        assert_eq!([write(KEEP, "new"), write(KEEP, "new"), write(OVERWRITE, "newer")], [1; 3]);
        assert!(
            home.read(&format!(".earlier/1/{name}")) == content && home.read("twin") == content
        );
        assert_eq!(home.read(name), "newer");
    }
}

#[test]
fn files_with_the_names_of_a_result_are_kept_but_not_the_log_of_an_interrupted_run() {
    let home = Home::with("report.json");
    let out = KEEP.folder(home.0.path(), NO_INPUTS).unwrap();
    home.put("metrics.jsonl", "").unwrap();
    out.write(&quiet(), || home.put("metrics.jsonl", "{}")).unwrap();
    assert!(!home.at(EARLIER).exists());
    out.write(&quiet(), || home.put("report.json", "of a run")).unwrap();
    assert_eq!(home.read(".earlier/1/report.json"), "report.json");
}

#[test]
fn a_result_is_kept_if_a_command_changes_it_or_fails_halfway() {
    let home = Home::with(crate::fleet::CARD_RECORD);
    let out = home.0.path();
    let content = |byte| vec![byte; LINKED_BYTES_MIN as usize];
    let run = |overwrite, log: u8, weights: Option<u8>| {
        let folder = OverwriteArgs { overwrite }.folder(out, NO_INPUTS).unwrap();
        let written = folder.write(&quiet(), || {
            fs::write(out.join("metrics.jsonl"), content(log)).unwrap();
            fs::write(out.join("new"), content(weights.ok_or(Failure::PipeClosed)?)).unwrap();
            fs::rename(out.join("new"), out.join("model.safetensors")).unwrap();
            home.put("report.json", "{}")
        });
        assert_eq!(written.is_ok(), weights.is_some());
        fs::read_dir(out.join(EARLIER)).map(Iterator::count).ok()
    };
    let kept = |name| fs::read(out.join(EARLIER).join(name)).unwrap()[0];
    assert_eq!([run(false, 1, Some(1)), run(false, 2, Some(1))], [None, None]);
    assert_eq!([run(false, 3, Some(3)), run(true, 4, Some(4))], [Some(1), Some(1)]);
    assert_eq!([kept("1/model.safetensors"), kept("1/metrics.jsonl")], [1, 2]);
    assert_eq!((run(false, 5, None), kept("2/metrics.jsonl")), (Some(2), 4));
    // A run that is interrupted again and again keeps one copy, with the log of its weights.
    assert_eq!([run(false, 6, None), run(false, 7, Some(4))], [Some(2), Some(2)]);
    assert_eq!(run(false, 8, Some(8)), Some(2));
    assert_eq!([kept("2/model.safetensors"), kept("2/metrics.jsonl")], [4, 4]);
}

/// Arguments with a path that no command writes to, and the folders of services.
const NOT_OUTPUTS: &str = "adapter adapters allow_reward_python api_key_file backup base base_gguf \
    better_on config data data_dir file hub_token_file images model named no_worse_on order python \
    recipe replay script sweep_file tls_cert tls_key trainer what";

/// Returns each other argument with a path, as in `job plot: out`.
fn outputs_of(command: &clap::Command, words: &str) -> Vec<String> {
    let paths = command.get_arguments();
    let paths = paths.filter(|arg| arg.get_value_parser().type_id() == TypeId::of::<PathBuf>());
    let ids = paths.map(|arg| arg.get_id().as_str());
    let own = ids.filter(|id| !NOT_OUTPUTS.split(' ').any(|it| it == *id));
    let inner = command.get_subcommands();
    let inner = inner.flat_map(|it| outputs_of(it, &format!("{words} {}", it.get_name())));
    own.map(|id| format!("{}: {id}", words.trim())).chain(inner).collect()
}

#[test]
fn every_output_of_every_command_is_tried_on_a_file_of_the_user() {
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/tests/e2e/outputs.rs");
    let tests = fs::read_to_string(tests).unwrap();
    let mut outputs = outputs_of(&Cli::command(), "");
    assert!(outputs.contains(&"job plot: out".to_owned()), "{outputs:?}");
    outputs.retain(|output| !tests.contains(&format!("\"{output}\"")));
    assert!(outputs.is_empty(), "add {outputs:?} to e2e/outputs.rs, or an input to NOT_OUTPUTS");
}

#[test]
fn a_failed_command_leaves_no_empty_folder_of_its_own() {
    let home = Home::with("");
    fs::create_dir(home.at("old")).unwrap();
    for name in ["old", "old/new/out"] {
        let out = home.at(name);
        let written = KEEP.folder_of_run(&out, NO_INPUTS).unwrap().write(&quiet(), || {
            fs::create_dir_all(&out).unwrap();
            Err::<(), _>(Failure::usage("no rows"))
        });
        assert!(written.is_err());
        assert!(home.at("old").is_dir() && !home.at("old/new").exists());
    }
}
