//! Checks of prompts and rewards before a run.

use std::fs;
use std::process::Output;

use fleetune_tests::{command, demo_asset};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::PROGRAM;

const ROWS: &str = r#"{"question": "2 + 2?", "answer": 4}
{"question": "Hello?", "tone": "kind"}
"#;
const CHECK: &str = "data check recipes/r.yaml";

/// Creates a folder with `recipes/r.yaml`, which has `keys` and reads `rows`.
fn folder(keys: &str, rows: &str) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let at = folder.path().join("recipes");
    fs::create_dir(&at).expect("another");
    let model = json!(demo_asset("model"));
    let recipe = format!(
        "model_name_or_path: {model}\ndataset_name: rows.jsonl\ntask: grpo\n\
         max_completion_length: 8\nmax_prompt_length: 100\n{keys}"
    );
    fs::write(at.join("r.yaml"), recipe).expect("a recipe");
    fs::write(at.join("rows.jsonl"), rows).expect("rows");
    folder
}

fn run(folder: &TempDir, line: &str) -> Output {
    command(PROGRAM)
        .args(line.split(' '))
        .current_dir(folder.path())
        .env("HOME", folder.path())
        .output()
        .expect("the program runs")
}

fn says(folder: &TempDir, line: &str, succeeds: bool) -> String {
    let output = run(folder, line);
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.success(), succeeds, "{line}: {said}");
    said
}

#[test]
fn data_check_scores_made_up_answers() {
    let keys = "rewards:\n- {exact_match: answer, weight: 2}\n- {command: [sh, score.sh], name: own}\n\
                - {expression: 'none', name: idle}";
    let folder = folder(keys, ROWS);
    let script = "while read -r line; do echo '{\"rewards\": [1, 2, 3, null, 5]}'; done";
    fs::write(folder.path().join("recipes/score.sh"), script).expect("a script");
    let output = run(&folder, &format!("--output json {CHECK}"));
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((&report["stats"]["rows"], &report["max_prompt_length"]), (&json!(2), &json!(100)));
    let answers = report["reward_check"]["answers"].as_array().expect("answers");
    let sums: Value = answers.iter().map(|answer| answer["reward"].clone()).collect();
    assert_eq!(sums, json!([1.0, 2.0, 5.0, null, 5.0]));
    let scores = json!({"exact_match": 1.0, "own": 3.0, "idle": null});
    let own =
        json!({"row": 1, "completion": "4", "column": "answer", "rewards": scores, "reward": 5.0});
    assert_eq!(answers[2], own);
    let said = says(&folder, CHECK, true);
    assert!(said.contains("2 prompts") && said.contains("4 (column `answer`)"), "{said}");
    assert_eq!(said.matches("warning: ").count(), 1, "{said}");
    assert!(said.contains("warning: reward `idle` gave no score"), "{said}");
}

#[test]
fn a_reference_that_is_no_number_is_named() {
    let rows = format!("{ROWS}{}", r#"{"question": "Half of 3?", "answer": "n/a"}"#);
    let said =
        says(&folder("rewards: [{numeric: answer}]", &rows), &format!("{CHECK} --rows 1"), true);
    assert!(said.contains("cannot read `n/a` in the column `answer` of row 3"), "{said}");
    assert!(said.contains("no score for 1 of the 2 tried rows"), "{said}");
}

#[test]
fn numbers_with_decimal_commas_are_refused_unless_they_are_lists() {
    let folder = folder("rewards: [accuracy_reward]", "");
    fs::write(folder.path().join("t.csv"), "question;solution\nA?;2,5\nB?;12.500\n").unwrap();
    let check = format!("{CHECK} --set dataset_name=t.csv");
    let said = says(&folder, &check, false);
    assert!(said.contains("would misread `2,5`"), "{said}");
    let eval =
        format!("eval {} --data t.csv --recipe recipes/r.yaml", demo_asset("model").display());
    let said = says(&folder, &eval, false);
    assert!(said.contains("would misread `2,5`"), "{said}");
    let said = says(&folder, &format!("{check} --set defaults_edition=1"), true);
    assert!(said.contains("reads `2,5`") && said.contains("line 3: in `12.500`"), "{said}");
    fs::write(folder.path().join("t.csv"), "question;solution\nA?;2,5\nB?;\\sqrt2\n").unwrap();
    says(&folder, &check, true);
}

#[test]
fn a_run_that_learns_nothing_says_so_at_its_end() {
    let keys = "rewards: [{expression: '1'}]\nmax_steps: 2\nnum_iterations: 2\nlora_dropout: 0.1\n\
                disable_dropout: false";
    let said = says(&folder(keys, ROWS), "train recipes/r.yaml --out o", true);
    assert!(said.contains("warning: step 2: the model has learned nothing"), "{said}");
    assert!(said.contains("set `disable_dropout: true`"), "{said}");
}

#[test]
fn a_run_that_learns_nothing_says_so_at_an_early_stop() {
    let keys = "rewards: [{expression: '1'}]\nmax_steps: 7\neval_dataset: rows.jsonl\n\
                eval_strategy: steps\neval_steps: 1\nearly_stopping_patience: 1";
    let said = says(&folder(keys, ROWS), "train recipes/r.yaml --out o", true);
    assert!(said.contains("ended early after step 2"), "{said}");
    assert!(said.contains("warning: step 2: the model has learned nothing"), "{said}");
}

#[test]
#[ignore = "needs Python"]
fn held_out_rows_without_the_column_of_a_function_fail_before_the_first_step() {
    let folder = folder("rewards: [{python: 'f.py:f'}]\neval_dataset: e.jsonl", ROWS);
    let write = |name, text| fs::write(folder.path().join("recipes").join(name), text).unwrap();
    write("f.py", "def f(tone, **_):\n    return [1.0 for _ in tone]\n");
    write("e.jsonl", r#"{"question": "3 + 3?", "answer": 6}"#);
    let said = says(&folder, "train recipes/r.yaml --out o", false);
    assert!(said.contains("the validation rows have no `tone`"), "{said}");
}

#[test]
fn a_reward_that_needs_a_box_says_so_unless_the_prompts_ask_for_one() {
    for (keys, warns) in [
        ("rewards: [accuracy_reward]", true),
        ("rewards: [accuracy_reward]\nsystem_prompt: 'Answer in \\boxed{}.'", false),
        ("rewards: [{accuracy_reward: {extract: last_number}}]", false),
    ] {
        let said = says(&folder(keys, r#"{"question": "2 + 2?", "solution": "4"}"#), CHECK, true);
        assert_eq!(said.contains("counts only results in `\\boxed{…}`"), warns, "{said}");
    }
}

#[test]
fn only_data_check_starts_a_program() {
    let folder =
        folder("rewards:\n- command: [sh, -c, 'touch ran; echo broken >&2; exit 3']", ROWS);
    let ran = folder.path().join("recipes/ran");
    says(&folder, "submit recipes/r.yaml --dry-run", true);
    assert!(says(&folder, "train recipes/r.yaml --preview 1", true).contains("2 + 2?"));
    assert!(!ran.exists());
    let said = says(&folder, CHECK, false);
    assert!(said.contains("error: reward `") && said.contains("broken") && ran.exists(), "{said}");
}

#[test]
#[ignore = "needs Python"]
fn train_prints_a_traceback_once_and_a_script_gets_it_in_the_error() {
    let folder = folder("rewards: [{python: 'f.py:f'}]\nmax_steps: 1", ROWS);
    fs::write(folder.path().join("recipes/f.py"), "def f(**_):\n    1 / 0\n").expect("a file");
    for line in ["train recipes/r.yaml --out a", "--output quiet train recipes/r.yaml --out b"] {
        let said = says(&folder, line, false);
        assert_eq!(said.matches("Traceback").count(), 1, "{line}: {said}");
    }
}

#[test]
fn a_missing_column_is_refused_before_anything_starts() {
    let missing = folder("rewards: [{numeric: solution}]", ROWS);
    for line in [CHECK, "submit recipes/r.yaml", "train recipes/r.yaml --out out"] {
        let said = says(&missing, line, false);
        assert!(said.contains("no column `solution`") && said.contains("`tone`"), "{said}");
    }
    assert!(!missing.path().join("out").exists());

    let held_out = folder("rewards: [{numeric: answer}]\neval_dataset: eval.jsonl", ROWS);
    fs::write(held_out.path().join("recipes/eval.jsonl"), r#"{"question": "Why?"}"#).expect("rows");
    assert!(says(&held_out, CHECK, false).contains("(validation row 1)"));

    let sweep = "rewards: [json]\nsweep: {metric: rewards/json/mean, parameters: \
                 {rewards: [[json, {numeric: answer}], [json, {numeric: solution}]]}}";
    let said = says(&folder(sweep, ROWS), "sweep recipes/r.yaml --dry-run", false);
    assert!(said.contains("no column `solution`"), "{said}");
}

#[test]
fn data_check_gives_the_verdict_of_submit() {
    let folder =
        folder("rewards: [json]\nnum_generations: 2\nper_device_train_batch_size: 8", ROWS);
    for line in [CHECK, "submit recipes/r.yaml --dry-run"] {
        assert!(says(&folder, line, false).contains("the data has 2 prompts"), "{line}");
    }
}
