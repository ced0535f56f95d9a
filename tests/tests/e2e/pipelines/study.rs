//! A study from one file: a sweep over models and seeds, its test, its baselines, table and figure.

use std::fs;

use fleetune_tests::{Sandbox, demo_asset, fixture};
use serde_json::{Value, json};

use crate::PROGRAM;

const PIPELINE: &str = "name: study
stages:
  grid: {sweep: recipe.yaml}
  test: {eval: test.csv, of: grid, trials: all, likeliest_class: true}
  shots: {eval: test.csv, of: 'base:grid', num_fewshot: 2, likeliest_class: true}
";
const TRAIN: &str = "text,kind\nrain,wet\nsand,dry\nsea,wet\ndust,dry\nfog,wet\nash,dry\n";
/// `rain` is a training row too, and so must not be an example.
const TEST: &str = "text,kind\nrain,wet\nlake,wet\ndew,wet\nrock,dry\n";

fn write(sandbox: &Sandbox, name: &str, content: &str) {
    fs::write(sandbox.folder().join(name), content).unwrap();
}

fn read(sandbox: &Sandbox, name: &str) -> String {
    fs::read_to_string(sandbox.folder().join(name)).unwrap()
}

fn write_recipe(sandbox: &Sandbox, parameters: &Value) {
    let recipe = json!({
        "model_name_or_path": demo_asset("model"), "dataset_name": "train.csv",
        "prompt_template": "{{ text }} is", "completion_template": "{{ kind }}",
        "eval_dataset": "test.csv", "max_steps": 2, "max_length": 64,
        "sweep": {"parameters": parameters},
    });
    write(sandbox, "recipe.yaml", &recipe.to_string());
}

fn fleet(parameters: &Value) -> Sandbox {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    write_recipe(&sandbox, parameters);
    write(&sandbox, "train.csv", TRAIN);
    write(&sandbox, "test.csv", TEST);
    sandbox
}

/// Returns all that a command prints, which must end with `status`.
#[track_caller]
fn text(sandbox: &Sandbox, line: &str, status: i32) -> String {
    let output = sandbox.cli(&Vec::from_iter(line.split(' ')));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(status), "{line}: {text}");
    text
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no `{part}` in:\n{text}");
}

fn answers(sandbox: &Sandbox) -> Vec<Value> {
    read(sandbox, "said.jsonl").lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
#[ignore = "slow"]
fn a_pipeline_tests_all_trials_and_each_base_once() {
    let models = [demo_asset("model"), fixture("models/tiny-llama")];
    let sandbox = &fleet(&json!({"model_name_or_path": models, "seed": [1, 2]}));
    write(sandbox, "study.yaml", PIPELINE);
    let refusal = text(sandbox, "pipeline study.yaml --wait", 1);
    assert_has(&refusal, "`model_name_or_path` changes what `eval_loss` measures");
    let by_score = "--set grid:predict_with_generate=true --set grid:eval_max_new_tokens=4 \
                    --set grid:metric_for_best_model=exact_match";
    let said = text(sandbox, &format!("pipeline study.yaml --wait {by_score}"), 0);
    assert!(!said.contains("the evaluations differ"), "{said}");

    let jobs = sandbox.json(&["job", "list", "--all"]).unwrap();
    let jobs = jobs.as_array().unwrap().iter().map(|it| sandbox.show(it["id"].as_u64().unwrap()));
    let evaluations = Vec::from_iter(jobs.filter(|job| job["kind"] == "eval"));
    let with_base = |job: &&Value| job["artifact"].to_string().contains("base_results.json");
    assert_eq!((evaluations.len(), evaluations.iter().filter(with_base).count()), (6, 2));

    let study = &sandbox.json(&["compare", "--sweep", "study-grid"]).unwrap()["study"];
    let each = |list: &str, key: &str| {
        json!(Vec::from_iter(study[list].as_array().unwrap().iter().map(|it| &it[key])))
    };
    let jobs = each("configurations", "jobs");
    assert!(jobs[0][1].is_u64() && jobs[1][1].is_u64() && jobs[2].is_null(), "{study:#}");
    let (zero, two) = ("base, 0-shot", "base, 2-shot");
    let names = each("baselines", "name");
    assert_eq!(names.as_array().unwrap()[..4], [zero, two, zero, two], "{study:#}");
    assert_eq!(study["baselines"][4]["scores"]["acc@test.csv"], 2.0 / 3.0, "{study:#}");

    assert_has(&text(sandbox, "compare --sweep study-grid --markdown", 0), "| base, 2-shot |");
    assert_has(&text(sandbox, "compare --sweep study-grid --latex", 0), "\\pm");
    text(sandbox, "sweep plot study-grid --against model_name_or_path --out figure.svg", 0);
    assert_has(&read(sandbox, "figure.svg"), "2-shot");
    let wording = "--label exact_match=Accuracy --digits 2";
    let latex = text(sandbox, &format!("compare study-grid --latex {wording}"), 0);
    assert!(latex.contains(" & Accuracy ") && latex.contains("$0.67$"), "{latex}");
    assert_has(&text(sandbox, &format!("compare study-grid {wording}"), 2), "add `--latex`");
    let plot = "sweep plot study-grid --against model_name_or_path --out figure.svg";
    assert_has(&text(sandbox, &format!("{plot} {wording} --label x=y"), 0), "nothing named `x`");
    assert_has(&read(sandbox, "figure.svg"), "Accuracy, mean and SD");

    // A base that is asked in another way does not replace a baseline.
    let other = "--data test.csv --recipe recipe.yaml --max-new-tokens 9 --fleet --wait";
    text(sandbox, &format!("eval {} {other}", models[0].display()), 0);
    let table = text(sandbox, "compare --sweep study-grid --markdown", 0);
    assert_eq!(table.matches("| base, 0-shot (job ").count(), 2, "{table}");
}

#[test]
#[ignore = "slow"]
fn a_baseline_that_a_stop_text_spoils_is_marked_in_every_table() {
    let sandbox = &fleet(&json!({"seed": [1]}));
    text(sandbox, "sweep recipe.yaml --name grid --wait", 0);
    let (flags, mark) = ("--data test.csv --stop we --fleet --wait", "the stop text spoils ");
    let said = text(sandbox, &format!("eval 1 {flags}"), 0);
    assert_has(&said, "the expected one contains the stop text: 2 of 3");
    assert_has(&said, &format!("base ({mark}"));
    assert_has(&text(sandbox, "answers 2", 0), &format!("base: {mark}"));

    let examples = "--recipe recipe.yaml --num-fewshot 2";
    text(sandbox, &format!("eval base:1 {examples} {flags}"), 0);
    for line in ["job list --all", "job show 3"] {
        assert_has(&text(sandbox, line, 0), mark);
    }
    for format in ["", " --markdown", " --latex"] {
        let table = text(sandbox, &format!("compare 1{format}"), 0);
        for shots in [0, 2] {
            assert_has(&table, &format!("base, {shots}-shot ({mark}"));
        }
    }
    text(sandbox, "adapters pull 1 --out pulled", 0);
    assert_has(&read(sandbox, "pulled/README.md"), &format!("| base (`{mark}"));
}

#[test]
#[ignore = "slow"]
fn a_model_gets_the_same_examples_and_scores_here_and_in_the_fleet() {
    let sandbox = &fleet(&json!({"seed": [1]}));
    let line = format!(
        "eval {} --data test.csv --recipe recipe.yaml --num-fewshot 5 --stop e --likeliest-class \
         --probability --answers said.jsonl",
        demo_asset("model").display()
    );
    assert_has(&text(sandbox, &line, 0), "SUREST");
    let listed = sandbox.json(&["answers", "said.jsonl"]).unwrap();
    assert_eq!(listed["total"], 4, "each wrong row is listed once");
    let mut here = answers(sandbox);
    here.iter_mut().for_each(|it| _ = it.as_object_mut().unwrap().shift_remove("adapter"));
    text(sandbox, &format!("{line} --fleet --wait"), 0);
    assert_eq!(answers(sandbox), here);

    let of_lake = |kind: &str| {
        let is_it = |it: &&Value| it["kind"] == kind && it["row"] == 2;
        here.iter().find(is_it).unwrap()
    };
    let prompt = of_lake("answer")["prompt"].as_str().unwrap();
    assert!(prompt.matches(" is").count() == 6 && !prompt.contains("rain"), "{prompt}");
    assert!(!of_lake("answer")["answer"].as_str().unwrap().contains('e'));
    assert!((0.0..=1.0).contains(&of_lake("answer")["probability"].as_f64().unwrap()));
    assert_eq!(of_lake("choice")["choices"], json!(["dry", "wet"]));
    assert_has(&text(sandbox, &line.replace("fewshot 5", "fewshot 6"), 1), "5");
}

#[test]
#[ignore = "slow"]
fn simultaneous_extensions_all_add_their_values() {
    let sandbox = &fleet(&json!({"r": [2, 4]}));
    text(sandbox, "sweep recipe.yaml --name grid", 0);
    std::thread::scope(|scope| {
        for rank in [6, 8, 10] {
            scope.spawn(move || text(sandbox, &format!("sweep extend grid --set r={rank}"), 0));
        }
    });
    assert_eq!(sandbox.json(&["sweep", "show", "grid"]).unwrap()["trials_max"], 5);
}

#[test]
#[ignore = "slow"]
fn a_grid_gains_values_and_a_clone_notes_changed_data() {
    let sandbox = &fleet(&json!({"r": [2, 4]}));
    text(sandbox, "sweep recipe.yaml --name grid --priority -3 --wait", 0);
    write_recipe(sandbox, &json!({"r": [2, 4, 8]}));
    assert_has(&text(sandbox, "sweep extend grid recipe.yaml --set max_steps=3", 1), "max_steps");
    assert_has(&text(sandbox, "sweep extend grid recipe.yaml --wait", 0), "gains 1 trial");
    let jobs = sandbox.json(&["job", "list", "--all"]).unwrap();
    assert_eq!(jobs.as_array().unwrap().len(), 3);
    let added = sandbox.show(3);
    assert_eq!([&added["sweep_keys"], &added["priority"]], [&json!({"r": "8"}), &json!(-3)]);

    assert!(!text(sandbox, "job clone 1 --print", 0).contains("differs"));
    write(sandbox, "train.csv", &format!("{TRAIN}mud,wet\n"));
    assert_has(&text(sandbox, "job clone 1 --print", 0), "differs");
    write_recipe(sandbox, &json!({"r": [2, 4, 8, 16]}));
    assert_has(&text(sandbox, "sweep extend grid recipe.yaml", 1), "train.csv");
}

#[test]
#[ignore = "slow"]
fn generated_rows_have_the_probabilities_of_an_evaluation() {
    let sandbox = &Sandbox::new(PROGRAM);
    write(sandbox, "rows.jsonl", r#"{"question": "What colour is snow?", "answer": "White."}"#);
    let flags = format!("{} --data rows.jsonl --probability", demo_asset("model").display());
    text(sandbox, &format!("eval {flags} --answers said.jsonl"), 0);
    text(sandbox, &format!("generate {flags} --out made.jsonl"), 0);
    let made: Value = serde_json::from_str(&read(sandbox, "made.jsonl")).unwrap();
    let [made, said] = [&made, &answers(sandbox)[0]].map(|it| it["probability"].as_f64().unwrap());
    assert!(said > 0.0 && said < 1.0 && (made - said).abs() < 1e-6, "{made} and {said}");
}
