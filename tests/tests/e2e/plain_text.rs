//! Plain text from `init` to `eval`, and OpenAI's pairs: nothing is cut off or misread.

use std::fs;

use fleetune_tests::Sandbox;
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::serving::{Api, read};
use crate::small_model::small_model;
use crate::sweeps::commands::Lab;

fn init_line(data: &str) -> String {
    format!("init {} {data} --vram 8GiB --overwrite --set dtype=float32", small_model().display())
}

fn init(lab: &Lab, data: &str) -> Value {
    lab.json(&init_line(data))["recipe"].clone()
}

fn document(ship: usize) -> String {
    (0..40).map(|day| format!("Ship {ship} left on day {day}. ")).collect::<String>() + "A zebra."
}

fn json_lines(rows: impl Iterator<Item = Value>) -> String {
    rows.map(|row| format!("{row}\n")).collect()
}

#[test]
#[ignore = "slow"]
fn init_keeps_the_ends_of_long_texts() {
    let lab = Lab(Sandbox::new(PROGRAM));
    lab.write("ships.jsonl", &json_lines((0..4).map(|n| json!({"body": document(n)}))));
    lab.write("ships.txt", &(0..4).map(|n| document(n) + "\n").collect::<String>());
    for (data, unit) in [("ships.jsonl", json!("document")), ("ships.txt", Value::Null)] {
        let recipe = init(&lab, &format!("{data} --set max_length=64"));
        assert_eq!([&recipe["sample_by"], &recipe["over_length"]], [&unit, &Value::Null]);
        lab.run("data check recipe.yaml --rows 99", 0, "zebra");
        lab.run(&format!("train recipe.yaml --set max_steps=1 --out {data}.out"), 0, "eval_loss");
    }
    let cut = init(&lab, "ships.jsonl --set max_length=64 --set over_length=truncate");
    assert_eq!(cut["packing"], Value::Null);

    let short = |rows| (0..rows).map(|n| json!({"text": format!("Day {n}.")}));
    lab.write("short.jsonl", &json_lines(short(9)));
    assert_eq!(init(&lab, "short.jsonl")["packing"], Value::Null);
    // The long text is beyond the rows that are measured.
    lab.write("late.jsonl", &json_lines(short(5000).chain([json!({"text": document(0)})])));
    assert_eq!(init(&lab, "late.jsonl")["packing_strategy"], "bfd_split");
}

#[test]
#[ignore = "slow"]
fn init_says_what_a_row_of_text_is_and_finds_pairs() {
    let lab = Lab(Sandbox::new(PROGRAM));
    lab.write("jokes.txt", &(0..9).map(|n| format!("It is joke {n}.\n")).collect::<String>());
    lab.run(&init_line("jokes.txt"), 0, "each line is a row, so");
    fs::create_dir(lab.0.folder().join("pages")).unwrap();
    for name in ["README", "ships", "ports"] {
        lab.write(&format!("pages/{name}.md"), &format!("# All {name}\n\n{}\n", document(1)));
    }
    lab.run(&init_line("pages"), 0, "each file is a row");
    assert!(!lab.run("data check recipe.yaml --rows 99", 0, "All ships\n").contains("README"));

    let turn = |role, text: String| json!([{"role": role, "content": text}]);
    let pair = |n| {
        json!({
            "input": {"messages": turn("user", format!("Why {n}?"))},
            "preferred_output": turn("assistant", "So.".into()),
            "non_preferred_output": turn("assistant", "No.".into()),
        })
    };
    lab.write("pairs.jsonl", &json_lines((0..9).map(pair)));
    let written = lab.json(&init_line("pairs.jsonl"));
    let roles = Vec::from_iter(written["columns"].as_array().unwrap().iter().map(|it| &it["role"]));
    assert_eq!(
        json!([written["recipe"]["task"], roles]),
        json!(["dpo", ["prompt", "answer", "answer"]])
    );
}

#[test]
#[ignore = "slow"]
fn a_recipe_by_hand_learns_a_book_and_poems_whole() {
    let lab = Lab::new();
    let poem = |n| format!("The tide came in at {n},\nAnd left a zebra.\n");
    fs::create_dir(lab.0.folder().join("poems")).unwrap();
    (0..6).for_each(|n| lab.write(&format!("poems/{n}.txt"), &poem(n)));
    lab.write("book.txt", &(0..30).map(|n| poem(n) + "\n").collect::<String>());
    for data in ["poems", "book.txt"] {
        lab.recipe("r", &json!({"dataset_name": data}));
        lab.run("data check r.yaml", 0, ",\nAnd left a zebra");
        lab.run(&format!("train r.yaml --out {data}.out"), 0, "each file is learned whole");
    }
    lab.write("other.txt", &poem(99));
    lab.run("eval book.txt.out --data other.txt", 0, "each file is a row, as in training");
    lab.run("eval book.txt.out --data book.txt", 0, "1 of 1 evaluated rows also occur");
    lab.run("train r.yaml --set test_split_size=1 --out held", 0, "eval_loss");
    lab.run("eval held --data book.txt", 1, "with `--keep-trained-rows`");
    assert_eq!(lab.json("eval held --data book.txt --keep-trained-rows")[0]["rows"], 1);
    lab.run("train r.yaml --set packing=false --out lines", 1, "set `sample_by` to `line`");
    lab.run("train r.yaml --set dataset_split=train[:9] --out lines", 1, "set `sample_by` to");
    let validated = "train r.yaml --set dataset_name=other.txt --set eval_dataset=book.txt";
    lab.run(&format!("{validated} --out lines"), 1, "book.txt: looks like running text");
    let lines = lab.json("train r.yaml --set sample_by=line --out lines");
    assert_eq!(lines["summary"]["rows"], 60);

    let sweep = json!({"parameters": {"r": [2]}});
    lab.recipe("s", &json!({"dataset_name": "book.txt", "test_split_size": 1, "sweep": sweep}));
    lab.json("sweep s.yaml --wait");
    assert_eq!(lab.json("sweep best s")["recipe"]["sample_by"], "document");
}

#[test]
#[ignore = "slow"]
fn a_version_is_not_tested_on_the_text_whose_blocks_it_has_split() {
    let lab = Lab::new();
    let poem = |n| format!("The tide came in at {n},\nAnd left a zebra.\n\n");
    lab.write("book.txt", &(0..30).map(poem).collect::<String>());
    lab.recipe("r", &json!({"dataset_name": "book.txt", "test_split_size": 1}));
    lab.run("submit r.yaml --wait", 0, "");
    lab.run("model register 1 c", 0, "");
    let eval = "eval model:c@1 --fleet --wait --data book.txt";
    lab.run(eval, 1, "with `--keep-trained-rows`");
    assert_eq!(lab.json(&format!("{eval} --keep-trained-rows"))[0]["rows"], 1);

    let api = Api::new(format!("{}/api", lab.0.url()), "unused");
    let rows = json_lines((0..2).map(|n| json!({"text": document(n)})));
    let (status, reply) =
        read(api.upload("/registry/c/evaluations?versions=1&file=t.jsonl", &rows));
    assert!(status == 400 && reply.to_string().contains("trained on plain text"), "{reply}");
}

#[test]
#[ignore = "slow"]
fn a_preview_refuses_and_drops_the_rows_that_training_does() {
    let lab = Lab(Sandbox::new(PROGRAM));
    let marked = |n: usize| json!({"text": format!("Day {n}."), "spam": n % 2});
    lab.write("marked.jsonl", &json_lines((0..4).map(marked)));
    lab.recipe("r", &json!({"dataset_name": "marked.jsonl"}));
    lab.run("train r.yaml --preview 1", 1, "`spam` holds classes");

    let row = |n: usize| {
        let prompt = if n == 0 { document(0) } else { format!("Bay {n}?") };
        json!({"prompt": prompt, "completion": " calm"})
    };
    lab.write("bays.jsonl", &json_lines((0..9).map(row)));
    lab.recipe("r", &json!({"dataset_name": "bays.jsonl", "over_length": "drop"}));
    let shown = lab.run("train r.yaml --preview 2", 0, "Bay 1?");
    assert!(shown.contains("Bay 2?") && !shown.contains("Bay 3?"), "{shown}");
    lab.run(&init_line("bays.jsonl --set max_length=64 --set over_length=drop"), 0, "Bay 1?");
}

#[test]
#[ignore = "slow"]
fn every_evaluation_of_a_chapter_gives_the_loss_of_training() {
    let mut lab = Lab(Sandbox::new(PROGRAM));
    lab.0.start_agent("desk", "1GiB");
    let wrapped = |ship| document(ship).replace(" on ", "\non ");
    lab.write("book.md", &wrapped(1));
    fs::create_dir(lab.0.folder().join("chapters")).unwrap();
    lab.write("chapters/1.txt", &wrapped(2));
    lab.write("chapters/2.txt", &wrapped(3));
    lab.write("rows.jsonl", &json_lines((2..4).map(|n| json!({"text": wrapped(n)}))));
    let keys = json!({
        "dataset_name": "book.md", "eval_dataset": "chapters", "sample_by": "document",
        "packing": true, "packing_strategy": "bfd_split", "dtype": "float32",
    });
    lab.recipe("book", &keys);
    let trained = lab.json("train book.yaml --out out")["scores"]["metrics"]["eval_loss"].clone();
    let is_trained =
        |loss: &Value| (loss.as_f64().unwrap() - trained.as_f64().unwrap()).abs() < 1e-4;
    let loss = |line: &str| lab.json(&format!("eval {line}"))[0]["loss"].clone();
    for data in ["chapters", "rows.jsonl"] {
        assert!(is_trained(&loss(&format!("out --data {data}"))), "{data}");
    }
    assert!(!is_trained(&loss("out --data chapters --sample-by line")));

    let base = format!("{} --data chapters/1.txt", small_model().display());
    assert_eq!(
        loss(&format!("{base} --block-tokens 64")),
        loss(&format!("{base} --sample-by document --block-tokens 64"))
    );
    assert_eq!(loss(&base), loss(&format!("{base} --sample-by document --block-tokens 512")));
    let by_recipe = loss(&format!("{base} --recipe book.yaml"));
    assert_eq!(by_recipe, loss(&format!("{base} --sample-by document --block-tokens 64")));
    assert_ne!(by_recipe, loss(&base));
    assert_eq!(
        loss(&format!("{base} --recipe book.yaml --sample-by line --block-tokens 0")),
        loss(&format!("{base} --sample-by line"))
    );
    // A table stays one.
    lab.write("asked.txt", "question\tanswer\nWho?\tWe\n");
    lab.run("eval out --data asked.txt --max-new-tokens 1", 0, "exact_match");

    let stages = "stages:\n  learn: {recipe: book.yaml}\n  test: {eval: chapters, of: learn}\n";
    lab.write("both.yaml", stages);
    lab.run("pipeline both.yaml --wait", 0, "blocks of up to 64 tokens");
    assert!(is_trained(&lab.json("job show 2")["summary"]["results"]["loss"]));
    assert!(is_trained(&loss("1 --fleet --wait --data chapters")));
    assert_eq!(loss("1 --fleet --wait --data chapters/1.txt"), loss("job:1 --data chapters/1.txt"));
}

#[test]
#[ignore = "slow"]
fn a_stage_is_refused_if_it_cannot_know_the_blocks_of_the_best_trial() {
    let lab = Lab::new();
    lab.write("book.md", &document(1));
    let keys = json!({
        "dataset_name": "book.md", "eval_dataset": "book.md", "sample_by": "document",
        "packing": true, "packing_strategy": "bfd_split", "max_length": null,
        "eval_tasks": "quiz.jsonl", "metric_for_best_model": "exact_match", "eval_max_new_tokens": 2,
        "sweep": {"parameters": {"max_length": [32, 64]}},
    });
    lab.write("quiz.jsonl", r#"{"prompt": "Snow is", "completion": " white"}"#);
    lab.recipe("search", &keys);
    for (stage, is_refused) in [
        ("of: search", true),
        ("of: 'base:search'", true),
        ("of: search, block_tokens: 32", false),
        ("of: search, trials: all", false),
    ] {
        let stages = format!("search: {{sweep: search.yaml}}, test: {{eval: book.md, {stage}}}");
        lab.write("p.yaml", &format!("stages: {{{stages}}}"));
        let output = lab.0.cli(&["pipeline", "p.yaml", "--dry-run"]);
        let notes = String::from_utf8_lossy(&output.stderr);
        assert_ne!(output.status.success(), is_refused, "{stage}: {notes}");
        assert_eq!(
            notes.contains("and `block_tokens` in the stage"),
            is_refused,
            "{stage}: {notes}"
        );
    }
}
