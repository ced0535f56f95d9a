//! Conversations with tools as people see them: in `generate`, `chat`, `answers`, tables and warnings.

use std::fs::{self, File};

use fleetune_tests::{Sandbox, command, fixture};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::sweeps::commands::Lab;

const TOOL: &str = "--tools lookup.py:lookup";
const BROKEN: &str = "--tools broken.py:lookup";
const ROWS: &str = "--data questions.jsonl";
const CALL: &str = "lookup({\"key\":\"fig\"})\n";

/// Returns a fleet without agents, whose folder has the model that calls `lookup`, four of its questions, the
/// tool, and a version of the tool that fails.
fn lab() -> Lab {
    let lab = Lab(Sandbox::new(PROGRAM));
    std::os::unix::fs::symlink(fixture("tools/model"), lab.0.folder().join("model")).unwrap();
    let read = |name: &str| fs::read_to_string(fixture("tools").join(name)).unwrap();
    let tool = read("lookup.py");
    lab.write("lookup.py", &tool);
    lab.write("broken.py", &tool.replace("return VALUES[key]", "raise ValueError('out of order')"));
    let rows = read("questions.jsonl");
    lab.write("questions.jsonl", &String::from_iter(rows.split_inclusive('\n').take(4)));
    lab
}

/// Runs a command with a `prompt` as its last argument, or with `input` on stdin. Returns stdout and stderr.
#[track_caller]
fn ask(lab: &Lab, line: &str, prompt: Option<&str>, input: &str) -> [String; 2] {
    lab.write("input", input);
    let output = command(PROGRAM)
        .args(line.split(' ').chain(prompt))
        .env("FLEETUNE_COORDINATOR", lab.0.url())
        .env("XDG_CACHE_HOME", lab.0.folder().join("cache"))
        .current_dir(lab.0.folder())
        .stdin(File::open(lab.0.folder().join("input")).unwrap())
        .output()
        .unwrap();
    let texts = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    assert!(output.status.success(), "{line}: {texts:?}");
    texts
}

/// Asserts that `chat` with these arguments runs calls, keeps its limits, and has an environment.
fn assert_chats(lab: &Lab, model: &str) {
    let chat = |flags: &str, input| {
        ask(lab, &format!("chat {model} --temperature 0 {flags}"), None, input)
    };
    let [out, notes] = chat(TOOL, "Find fig.\n/reset\nLook up fig, then lime.\nFind fig.\n");
    assert!(out.starts_with(&format!("{CALL}32\n{CALL}")) && out.contains("\n39\n"), "{out}");
    assert!(notes.contains("result: 32\nresult: 32\nresult: 39\n"), "{notes}");

    let flags = format!("{TOOL} --max-tool-calling-iterations 1");
    let [_, notes] = chat(&flags, "Look up fig, then lime.\nHello.\n");
    assert!(
        notes.contains("raise --max-tool-calling-iterations") && !notes.contains("39"),
        "{notes}"
    );

    let [out, _] = chat("--environment-factory lookup.py:Shelf", "Find fig.\n");
    assert_eq!(out, format!("{CALL}32\n"));
}

#[test]
#[ignore = "slow"]
fn one_question_shows_its_calls_and_their_results() {
    let lab = lab();
    let generate =
        |flags: &str| ask(&lab, &format!("generate model {flags}"), Some("Find fig."), "");
    let [out, notes] = generate(TOOL);
    assert_eq!(out, format!("{CALL}32\n"));
    assert!(notes.contains("result: 32\n"), "{notes}");

    let line: Value = serde_json::from_str(&generate(&format!("{TOOL} --output json"))[0]).unwrap();
    assert_eq!([&line["answer"], &line["calls"]], [&json!("32"), &json!(1)]);
    assert_eq!(line["messages"][1], json!({"role": "tool", "name": "lookup", "content": "32"}));

    let [_, notes] = generate(&format!("{TOOL} --max-new-tokens 28"));
    assert!(notes.contains("did not fit the token limit; raise --max-new-tokens"), "{notes}");
    assert_chats(&lab, "model");
}

#[test]
#[ignore = "slow"]
fn rows_and_evaluations_count_calls_and_warn_of_failures() {
    let lab = lab();
    // The flag's file is relative to the current folder, not to the recipe.
    fs::create_dir(lab.0.folder().join("recipes")).unwrap();
    lab.write("recipes/rows.yaml", "task: generate\nmax_completion_length: 64");
    let generate = format!("generate model {ROWS} --recipe recipes/rows.yaml --out rows.jsonl");
    lab.run(&format!("{generate} {TOOL}"), 0, "with tools: 1.0 calls per completion, 0 % failed");
    lab.run(&format!("{generate} {BROKEN}"), 0, "100 % of the calls of tools fail");

    let eval = format!("eval model {ROWS} --answers answers.jsonl");
    lab.run(&format!("{eval} {BROKEN}"), 0, "100 % of the calls of tools fail");
    lab.run("answers answers.jsonl", 0, "  result    {'error': 'out of order'}\n");
    let table = lab.run(&format!("{eval} {TOOL}"), 0, "1.0 calls per completion, 0 % failed");
    assert!(!table.contains("tools/"), "{table}");
    let turns = "  call      lookup({\"key\":\"apple\"})\n  result    11\n  answer    11\n";
    lab.run("answers answers.jsonl --verdict any", 0, turns);
}

#[test]
#[ignore = "slow"]
fn a_jobs_views_have_one_line_of_tools_and_a_fleets_chat_runs_them_here() {
    let mut lab = lab();
    lab.0.start_agent_with("desk", &["--vram", "2GiB", "--allow-reward-python", "python3"], &[]);
    let recipe = json!({
        "task": "grpo", "model_name_or_path": "model", "dataset_name": "questions.jsonl",
        "eval_dataset": "questions.jsonl", "tools": ["broken.py:lookup"], "rewards": ["exact_match"],
        "max_steps": 1, "r": 2, "num_generations": 2, "per_device_train_batch_size": 2,
        "max_completion_length": 96, "dtype": "float32",
    });
    lab.write("recipe.yaml", &recipe.to_string());
    lab.run("submit recipe.yaml --wait", 0, "100 % of the calls of tools fail");
    lab.run(&format!("eval 1 --fleet --wait {ROWS}"), 0, "");
    for view in ["job show 1", "job show 2", "compare 1", "answers 2", "adapters card 1"] {
        let shown = lab.run(view, 0, "1.0 calls per completion, 100 % failed");
        assert!(!shown.contains("tools/"), "{view}: {shown}");
    }
    assert_chats(&lab, "--fleet base:1");
}

#[test]
#[ignore = "slow"]
fn an_environment_alone_gives_samples_and_its_removal_is_explained() {
    let mut lab = lab();
    lab.0.start_agent_with("desk", &["--vram", "2GiB", "--allow-reward-python", "python3"], &[]);
    let recipe = json!({
        "task": "grpo", "model_name_or_path": "model", "dataset_name": "questions.jsonl",
        "environment_factory": "lookup.py:Shelf", "max_steps": 1, "r": 2, "num_generations": 2,
        "per_device_train_batch_size": 2, "max_completion_length": 96, "dtype": "float32",
    });
    lab.write("recipe.yaml", &recipe.to_string());
    lab.run("submit recipe.yaml --wait", 0, "");
    let job = lab.json("job show 1");
    assert!(job["samples"]["answers"][0]["rewards"]["Shelf"].is_number(), "{job:#}");

    lab.run("answers 1", 1, "`fleetune job show 1 --verbose` and the web UI show samples");
    let init = "init job:1 questions.jsonl --set task=grpo --out -";
    lab.run(init, 1, "its training had --environment-factory lookup.py:Shelf");
    lab.run(&format!("{init} --no-tools"), 0, "");

    lab.run("merge 1 --fleet --wait", 0, "");
    lab.run("adapters remove 1 --yes", 0, "");
    let eval = format!("eval 2 --fleet {ROWS} --dry-run");
    lab.run(&eval, 1, "job 1 was trained with tools, but their code is not stored");
    lab.run(&format!("{eval} --environment-factory lookup.py:Shelf"), 0, "can call `lookup`");
}
