//! Results of the recipes that `init` writes, and their check in each view.

use std::fs;

use fleetune_tests::{Sandbox, demo_asset};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::small_model::small_model;
use crate::sweeps::commands::Lab;

const WORSE: &str = "the result is worse than the weights that it began with";

/// Returns a fleet without agents, with the small model as `base` and the demo's rows as `rows.jsonl`.
fn lab() -> Lab {
    let lab = Lab(Sandbox::new(PROGRAM));
    fs::create_dir(lab.0.folder().join("base")).unwrap();
    for file in fs::read_dir(small_model()).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), lab.0.folder().join("base").join(file.file_name())).unwrap();
    }
    lab.write("rows.jsonl", &fs::read_to_string(demo_asset("data.jsonl")).unwrap());
    lab
}

fn init(lab: &Lab, data: &str) -> Value {
    let keys = "--set max_steps=2 --set dtype=float32";
    lab.json(&format!("init base {data} --vram 8GiB --overwrite {keys}"))["recipe"].clone()
}

fn read(lab: &Lab, name: &str) -> String {
    fs::read_to_string(lab.0.folder().join(name)).unwrap()
}

#[test]
#[ignore = "slow"]
fn a_bad_result_gets_its_warning_in_every_view_and_succeeds() {
    let mut lab = lab();
    lab.0.start_agent("desk", "1GiB");
    init(&lab, "rows.jsonl");
    let bad = "recipe.yaml --set learning_rate=5 --set warmup_ratio=0";
    lab.run(&format!("train {bad} --out out"), 0, WORSE);
    assert!(read(&lab, "out/README.md").contains(WORSE));

    lab.run(&format!("sweep {bad} --set sweep.parameters.seed=[1] --name bad --wait"), 0, "");
    let shown = lab.run("job show 1", 0, WORSE);
    assert!(shown.contains("SAMPLE ANSWERS") && shown.contains("\n  base "), "{shown}");
    assert!(lab.run("sweep best bad", 0, WORSE).contains("check_result: true"));
    lab.run("adapters card 1", 0, WORSE);
    lab.run("answers 1", 0, "");
    let page = reqwest::blocking::get(format!("{}/api/jobs/1", lab.0.url())).unwrap();
    assert!(page.text().unwrap().contains(WORSE));

    lab.run("model register 1 bad", 0, WORSE);
    lab.run("model show bad", 0, &format!("version 1: {WORSE}"));
    let eval = "eval model:bad --data rows.jsonl --limit 1 --max-new-tokens 1";
    lab.run(eval, 0, "1 row");
}

#[test]
#[ignore = "slow"]
fn a_classifier_that_is_trained_further_keeps_its_score() {
    let lab = lab();
    let rows = (0..60).map(|n| format!("Is port {n} open?,{}\n", ["ebb", "flood"][n % 2]));
    lab.write("tides.csv", &format!("question,label\n{}", rows.collect::<String>()));
    init(&lab, "tides.csv");
    lab.run("train recipe.yaml --out first", 0, "");
    let recipe = lab.json("init first tides.csv --vram 8GiB --overwrite")["recipe"].clone();
    assert_eq!(recipe["metric_for_best_model"], "exact_match", "{recipe}");
    assert_eq!(recipe["stratify_by_column"], "label");
    assert!(recipe["completion_template"].is_null() && recipe["system_prompt"].is_null());
    lab.run("train recipe.yaml --set max_steps=1 --out second", 0, "exact_match");
}

#[test]
#[ignore = "slow"]
fn only_a_recipe_that_asks_for_them_gets_sample_answers_and_its_weights_stay() {
    let lab = lab();
    init(&lab, "rows.jsonl");
    let checked = lab.json("train recipe.yaml --out checked")["check"].clone();
    assert!(checked["answers"][0]["base"].is_string(), "{checked}");
    assert!(read(&lab, "checked/metrics.jsonl").contains("initial_eval_loss"));

    let plain = lab.json("train recipe.yaml --set check_result=null --out plain");
    assert_eq!(plain["check"], json!({"warnings": [], "answers": []}));
    assert!(!read(&lab, "plain/metrics.jsonl").contains("initial_"));
    let weights = |name| fs::read(lab.0.folder().join(name).join("adapter_model.safetensors"));
    assert_eq!(weights("checked").unwrap(), weights("plain").unwrap());
}

/// Trains on 40 chats for one step at a rate that changes nothing. Returns the check and the lines of the answers.
fn untrained(answer: impl Fn(usize) -> Value) -> (Value, Vec<Value>) {
    let lab = lab();
    let row =
        |n| json!({"messages": [{"role": "user", "content": format!("Port {n}?")}, answer(n)]});
    lab.write("chats.jsonl", &(0..40).map(|n| format!("{}\n", row(n))).collect::<String>());
    // Without a first evaluation, only the answers can show the fault.
    let keys = json!({"dataset_name": "chats.jsonl", "check_result": true, "eval_on_start": false,
        "test_split_size": 6, "max_steps": 1, "learning_rate": 1e-9, "max_length": 256});
    lab.recipe("chats", &keys);
    let check = lab.json("train chats.yaml --out out")["check"].clone();
    let lines = read(&lab, "out/eval_answers.jsonl");
    (check, lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect())
}

#[test]
#[ignore = "slow"]
fn sample_answers_are_judged_where_rows_expect_a_call_a_label_or_json() {
    let text = |text: String| json!({"role": "assistant", "content": text});
    let call = |n: usize| {
        let function = json!({"name": "tide.at", "arguments": {"port": n}});
        json!({"role": "assistant", "tool_calls": [{"type": "function", "function": function}]})
    };
    for (score, judged, (check, lines)) in [
        (
            "right calls",
            15,
            untrained(|n| if n % 2 == 0 { call(n) } else { text(format!("No {n}.")) }),
        ),
        ("exact_match", 30, untrained(|n| text(["ebb", "flood"][n % 2].into()))),
        ("JSON fields", 30, untrained(|n| text(json!({"port": n}).to_string()))),
    ] {
        let warning = check["warnings"][0].as_str().unwrap();
        assert!(warning.contains("no better than") && warning.contains(score), "{check}");
        let wrong = lines.iter().filter(|it| it["sample_correct"] == false).count();
        // The first ten answers may settle it.
        assert!((judged / 3 - 1..=judged + 1).contains(&wrong), "{score}: {wrong}");
        assert!(lines[5]["trained"].is_null() && lines[6]["trained"] == true);
        assert!(lines.iter().all(|it| it["correct"].is_null()));
    }
}

#[test]
#[ignore = "slow"]
fn a_classifier_in_doubt_answers_training_rows_and_keeps_no_question() {
    let mut lab = lab();
    lab.0.start_agent("desk", "1GiB");
    let row = |n: usize| {
        let label = ["ebb", "flood"][n % 2];
        format!("{}\n", json!({"prompt": format!("Port {n}?"), "completion": label}))
    };
    lab.write("labels.jsonl", &(0..80).map(row).collect::<String>());
    // One wrong answer to a held-out row proves nothing, and the rate changes nothing.
    let keys = json!({"dataset_name": "labels.jsonl", "check_result": true, "eval_on_start": false,
        "predict_with_generate": true, "metric_for_best_model": "exact_match", "eval_max_new_tokens": 8,
        "test_split_size": 1, "max_steps": 1, "learning_rate": 1e-9, "max_length": 32});
    lab.recipe("labels", &keys);
    let fault = "exact_match 0.0000 on 65 rows";
    lab.run("train labels.yaml --out out", 0, fault);
    let lines = read(&lab, "out/training_answers.jsonl");
    assert_eq!((lines.lines().count(), lines.contains("Port")), (64, false), "{lines}");
    assert_eq!(lines.matches(r#""answer":"""#).count(), 64, "{lines}");
    assert_eq!(read(&lab, "out/eval_answers.jsonl").lines().count(), 1);

    lab.run("submit labels.yaml --wait", 0, fault);

    // Twenty wrong answers leave no doubt.
    lab.run("train labels.yaml --set test_split_size=20 --out sure", 0, "0.0000 on 20 rows");
    assert!(!lab.0.folder().join("sure/training_answers.jsonl").exists());
}

#[test]
#[ignore = "slow"]
fn a_run_that_changes_nothing_says_so() {
    let lab = lab();
    init(&lab, "rows.jsonl");
    lab.run("train recipe.yaml --set learning_rate=1e-9 --out out", 0, "the result barely differs");
}

#[test]
#[ignore = "slow"]
fn a_base_without_a_template_learns_chats_and_is_compared_with_its_result() {
    let lab = lab();
    lab.write("base/tokenizer_config.json", r#"{"eos_token": "<|endoftext|>"}"#);
    assert_eq!(init(&lab, "rows.jsonl")["chat_template"], "mistral");
    lab.run("train recipe.yaml --preview 1", 0, "<|endoftext|>⟧");
    lab.run("train recipe.yaml --out out", 0, "");
    let scores = lab.json("eval out --data rows.jsonl --limit 2 --max-new-tokens 1");
    assert!(scores[0]["base"]["loss"].is_number(), "{scores}");
}

#[test]
#[ignore = "slow"]
fn a_book_is_learned_in_blocks_of_which_some_are_held_out() {
    let lab = lab();
    let speeches = (0..200).map(|n| format!("Sailor {n}:\nWe sail at dawn.\n\n"));
    lab.write("book.txt", &speeches.collect::<String>());
    let recipe = init(&lab, "book.txt");
    assert_eq!(recipe["sample_by"], "document");
    lab.run("init base book.txt --vram 8GiB --out other.yaml", 0, "row 1: 128 tokens");
    assert!(!lab.run("data check recipe.yaml", 0, "longest 128").contains("Sailor 199"));
    let trained = lab.json("train recipe.yaml --out out");
    assert!(trained["scores"]["metrics"]["eval_loss"].is_number(), "{trained}");
    let answer = &trained["check"]["answers"][0];
    assert!(answer["expected"].as_str().unwrap().contains("\n\nSailor"), "{answer}");

    lab.write("held.txt", &"The tide was low, and\nwe waited.\n".repeat(99));
    init(&lab, "book.txt --set eval_dataset=held.txt");
    lab.run("train recipe.yaml --out held", 0, "eval_loss");

    lab.recipe("lines", &json!({"dataset_name": "book.txt", "sample_by": "line"}));
    assert_eq!(lab.json("train lines.yaml --out lines")["summary"]["rows"], 400);
}

#[test]
#[ignore = "slow"]
fn a_recipe_of_init_takes_a_validation_file_and_the_keys_of_peft() {
    let lab = lab();
    init(&lab, "rows.jsonl");
    lab.write("held.jsonl", &fs::read_to_string(demo_asset("held_out.jsonl")).unwrap());
    let keys = "--set eval_dataset=held.jsonl --set fan_in_fan_out=true";
    let trained = lab.json(&format!("train recipe.yaml {keys} --out out"));
    assert_eq!(trained["summary"]["rows"], 54);
    assert!(read(&lab, "out/adapter_config.json").contains(r#""fan_in_fan_out": false"#));
}

#[test]
#[ignore = "slow"]
fn only_a_base_learns_the_chosen_answers_of_pairs() {
    let lab = lab();
    let pair = |n| json!({"prompt": format!("Why {n}?"), "chosen": " So.", "rejected": " No."});
    lab.write("pairs.jsonl", &(0..20).map(|n| format!("{}\n", pair(n))).collect::<String>());
    let keys = |recipe: Value| json!([recipe["rpo_alpha"], recipe["learning_rate"]]);
    assert_eq!(keys(init(&lab, "pairs.jsonl")), json!([null, 5e-5]));
    lab.write("base/tokenizer_config.json", r#"{"eos_token": "<|endoftext|>"}"#);
    assert_eq!(keys(init(&lab, "pairs.jsonl")), json!([1.0, 1e-3]));

    let recipe = read(&lab, "recipe.yaml");
    lab.write("orpo.yaml", &recipe.replace("task: dpo", "task: orpo"));
    let sweep = "sweep: {metric: exact_match, parameters: {task: [dpo, orpo]}}";
    lab.write("quiz.jsonl", r#"{"prompt": "Snow is", "completion": " white"}"#);
    let tasks = "eval_tasks: quiz.jsonl\neval_max_new_tokens: 2";
    lab.write("both.yaml", &format!("{recipe}{tasks}\n{sweep}"));
    for command in [
        "submit orpo.yaml",
        "estimate recipe.yaml --task orpo",
        "eval base --recipe orpo.yaml --data pairs.jsonl --limit 1 --device cpu",
        "sweep both.yaml",
    ] {
        lab.run(command, 0, "warning: `rpo_alpha` is left out");
    }
}
