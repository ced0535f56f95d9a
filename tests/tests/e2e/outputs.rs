//! No output of any command destroys a file of the user's.
//!
//! A unit test of the program fails while an argument with a path, as in `"job plot: out"`, is
//! neither named here nor listed as an input.

use std::fs;

use serde_json::json;

use crate::removals::in_terminal;
use crate::sweeps::commands::Lab;

const MINE: &str = "mine";
/// What `top` prints once it reads keys.
const ALTERNATE_SCREEN: &str = "\x1b[?1049h";

/// What becomes of the user's file.
#[derive(Clone, Copy, Debug)]
enum Fate {
    /// It is in `.earlier`, and the command can run again.
    Kept,
    /// It stays, and the command fails with this text.
    Refused(&'static str),
    Untouched,
}

const MODEL: Fate = Fate::Refused("holds a model that Fleetune did not write");
const WEIGHTS: &str = "model.safetensors";

/// Argument, command, the user's file in the folder `DIR`, and its fate.
const OUTPUTS: &[(&str, &str, &str, Fate)] = &[
    ("train: out", "train r.yaml --out DIR", WEIGHTS, MODEL),
    ("train: out", "train r.yaml --out DIR", "report.json", Fate::Kept),
    (
        "train: out",
        "train r.yaml --out DIR",
        "checkpoint-500/optimizer.pt",
        Fate::Refused("checkpoints that Fleetune did not write"),
    ),
    ("merge: out", "merge a --out DIR", WEIGHTS, MODEL),
    ("merge: out", "merge a --out DIR", "config.json", Fate::Kept),
    ("merge-models: out", "merge-models models.yaml --out DIR", WEIGHTS, MODEL),
    ("adapters combine: out", "adapters combine a a --out DIR", WEIGHTS, MODEL),
    ("adapters pull: out", "adapters pull 1 --out DIR", WEIGHTS, MODEL),
    ("adapters pull: out", "adapters pull 1 --out DIR", "metrics.jsonl", Fate::Kept),
    ("adapters publish: out", "adapters publish a --out DIR", WEIGHTS, Fate::Refused("has ")),
    ("export: gguf", "export a --out DIR/a.gguf", "a.gguf", Fate::Kept),
    ("export: modelfile", "export m --out m.gguf --modelfile DIR/file", "file", Fate::Kept),
    (
        "generate: out",
        "generate a --data prompts.jsonl --max-new-tokens 1 --out DIR/rows.jsonl",
        "rows.jsonl",
        Fate::Kept,
    ),
    (
        "eval: answers",
        "eval a --data rows.jsonl --max-new-tokens 1 --answers DIR/train.jsonl",
        "train.jsonl",
        Fate::Kept,
    ),
    ("import: out", "import theirs.yaml --out DIR/r.yaml", "r.yaml", Fate::Kept),
    ("init: out", "init m rows.jsonl --out DIR/r.yaml", "r.yaml", Fate::Refused("exists")),
    ("example: folder", "example DIR", "captain.yaml", Fate::Refused("exists")),
    ("compare: csv", "compare lr --csv DIR/a.csv", "a.csv", Fate::Kept),
    ("compare: markdown", "compare lr --markdown DIR/README.md", "README.md", Fate::Kept),
    ("compare: latex", "compare lr --latex DIR/paper.tex", "paper.tex", Fate::Kept),
    ("job plot: out", "job plot 1 --out DIR/a.png", "a.png", Fate::Kept),
    ("sweep plot: out", "sweep plot lr --out DIR/a.svg", "a.svg", Fate::Kept),
    ("job metrics: out", "job metrics 1 --out DIR", "events.out.tfevents.1", Fate::Untouched),
    ("coordinator backup: folder", "coordinator backup DIR", "notes", Fate::Refused("empty")),
];

fn plant(lab: &Lab, name: &str) {
    fs::create_dir_all(lab.0.folder().join(name).parent().unwrap()).unwrap();
    lab.write(name, MINE);
}

fn is_mine(lab: &Lab, name: &str) -> bool {
    fs::read(lab.0.folder().join(name)).is_ok_and(|content| content == MINE.as_bytes())
}

/// Returns a fleet with the sweep `lr`, and a folder with the adapter `a`, its merge `m` and rows.
fn lab() -> Lab {
    let lab = Lab::new();
    let sweep = json!({"parameters": {"learning_rate": [1e-4, 1e-3]}});
    lab.recipe("lr", &json!({"test_split_size": 2, "sweep": sweep}));
    lab.recipe("r", &json!({"max_steps": 1}));
    for line in ["sweep lr.yaml --wait", "train r.yaml --out a", "merge a --out m"] {
        lab.json(line);
    }
    lab.write("prompts.jsonl", &json!({"prompt": "Hi"}).to_string());
    lab.write("rows.jsonl", &json!({"prompt": "Hi", "completion": " you"}).to_string());
    let model = json!({"model": "m", "parameters": {"weight": 1}});
    let merge = json!({"merge_method": "linear", "models": [model, model]});
    lab.write("models.yaml", &merge.to_string());
    let sets = "datasets: [{path: rows.jsonl, type: completion}]";
    lab.write("theirs.yaml", &format!("base_model: m\nadapter: lora\n{sets}"));
    lab
}

#[test]
#[ignore = "slow"]
fn no_output_destroys_a_file_of_the_user() {
    let lab = lab();
    for (at, (argument, command, name, fate)) in OUTPUTS.iter().enumerate() {
        let folder = format!("out{at}");
        let (command, file) = (command.replace("DIR", &folder), format!("{folder}/{name}"));
        plant(&lab, &file);
        let survivor = match fate {
            Fate::Kept => {
                lab.run(&command, 0, "is kept in");
                lab.run(&command, 0, "");
                assert!(!is_mine(&lab, &file), "{argument}");
                format!("{folder}/.earlier/1/{name}")
            }
            Fate::Refused(why) => {
                lab.run(&command, 1, why);
                file
            }
            Fate::Untouched => {
                lab.run(&command, 0, "");
                file
            }
        };
        assert!(is_mine(&lab, &survivor), "{argument}: {fate:?}");
    }

    // One needs a terminal, and the other fails without a GPU after it has begun its file.
    for (argument, command) in [
        ("top: record", "top --record"),
        ("selftest: report", "selftest --quick --only kernels --report"),
    ] {
        let folder = &argument[..3];
        plant(&lab, &format!("{folder}/report.json"));
        let line = format!("exec \"$0\" {command} {folder}/report.json");
        let (_, screen) = in_terminal(&lab, &line, &[(ALTERNATE_SCREEN, "q")]);
        assert!(is_mine(&lab, &format!("{folder}/.earlier/1/report.json")), "{argument}: {screen}");
    }

    for (command, status, why) in [
        ("train r.yaml --set model_name_or_path=m --out ./m/", 1, "also reads"),
        ("train r.yaml --set init_adapter=a --out a", 1, "also reads"),
        ("merge a --base m --out m", 1, "also reads"),
        ("merge-models models.yaml --out m", 1, "also reads"),
        ("adapters combine a a --out a", 1, "also reads"),
        ("export m --out m/model.safetensors", 1, "is a file of a model"),
        ("export m --out n --modelfile ./n", 2, "also reads"),
        ("eval a --data rows.jsonl --answers ./rows.jsonl --overwrite", 2, "also reads"),
    ] {
        lab.run(command, status, why);
    }
    lab.json("train r.yaml --set init_adapter=a --out a --overwrite");
    assert!(["a", "m"].iter().all(|it| !lab.0.folder().join(it).join(".earlier").exists()));
}
