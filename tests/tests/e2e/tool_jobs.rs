//! The way from a recipe or flags to an evaluation, a stage or a training with tools.

use std::fs;

use fleetune_tests::{Sandbox, fixture};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::sweeps::commands::Lab;

const PYTHON: [&str; 4] = ["--vram", "2GiB", "--allow-reward-python", "python3"];
const ROWS: &str = "--data questions.jsonl";
const UNNAMED: &str = "was trained with tools, but this machine runs only the tools that you name";

/// Tool that needs a module and a data file, and a reward that reads the environment.
const SHOP: &str = r#"from lookup import VALUES


def lookup(key: str) -> int:
    """Returns the value of a key.

    Args:
        key: The key.
    """
    return VALUES[key] + int(open("offset.txt").read())


def calls(environments: list[object], **_rest: object) -> list[float]:
    return [getattr(environment, "ATTRIBUTE") + 7.0 for environment in environments]
"#;

/// Returns a fleet without agents. Its folder has four questions, and `rl` has the tools and `r.yaml`, a
/// training of one step that hardly changes the model.
fn lab() -> Lab {
    let lab = Lab(Sandbox::new(PROGRAM));
    std::os::unix::fs::symlink(fixture("tools/model"), lab.0.folder().join("model")).unwrap();
    fs::create_dir(lab.0.folder().join("rl")).unwrap();
    let read = |name: &str| fs::read_to_string(fixture("tools").join(name)).unwrap();
    lab.write("rl/lookup.py", &read("lookup.py"));
    lab.write("rl/shop.py", &SHOP.replace("ATTRIBUTE", "calls"));
    lab.write("rl/offset.txt", "0");
    let rows = read("questions.jsonl");
    lab.write("questions.jsonl", &String::from_iter(rows.split_inclusive('\n').take(4)));
    recipe(&lab, "r", &json!({}));
    lab
}

fn recipe(lab: &Lab, name: &str, changes: &Value) {
    let mut keys = json!({
        "task": "grpo", "model_name_or_path": fixture("tools/model"), "dataset_name": "../questions.jsonl",
        "tools": [{"python": "shop.py:lookup", "files": ["offset.txt"]}], "rewards": ["exact_match"],
        "r": 2, "learning_rate": 1e-8, "max_steps": 1, "num_generations": 2,
        "per_device_train_batch_size": 2, "max_completion_length": 72, "max_length": 256,
    });
    keys.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    lab.write(&format!("rl/{name}.yaml"), &keys.to_string());
}

/// Returns the exact match and the calls per completion of the first model of an evaluation.
#[track_caller]
fn scores(lab: &Lab, command: &str) -> Value {
    let first = &lab.json(&format!("eval {command} {ROWS} --no-base"))[0];
    json!([first["exact_match"], first["tools/call_frequency"]])
}

#[test]
#[ignore = "needs Python"]
fn a_local_evaluation_has_the_tools_of_its_flags_or_its_recipe() {
    let lab = lab();
    assert_eq!(scores(&lab, "model --tools rl/lookup.py:lookup"), json!([1.0, 1.0]));
    assert_eq!(scores(&lab, "model"), json!([0.0, null]));
    let by_recipe = |flags: &str| {
        lab.json(&format!("eval model --recipe rl/r.yaml {ROWS}{flags}"))[0]["reward"].clone()
    };
    assert_eq!([by_recipe(""), by_recipe(" --no-tools")], [1.0, 0.0]);
    lab.write("rl/offset.txt", "1");
    assert_eq!([by_recipe(""), by_recipe(" --tools rl/lookup.py:lookup")], [0.0, 1.0]);
    let found = lab.json(&format!("eval model {ROWS} --environment-factory rl/lookup.py:Shelf"));
    assert_eq!(found[0]["Shelf"], 1.0, "{found}");

    lab.run("train rl/r.yaml --out out --device cpu", 0, "");
    recipe(&lab, "later", &json!({"tools": null, "init_adapter": "../out"}));
    for command in [
        "generate out fig",
        &format!("eval out {ROWS}"),
        &format!("generate out {ROWS} --out rows.jsonl"),
        "chat out",
        "data check rl/later.yaml",
        "train rl/later.yaml --out later --device cpu",
    ] {
        lab.run(command, 1, UNNAMED);
    }
    for task in ["ppo", "online_dpo"] {
        let keys = json!({
            "task": task, "init_adapter": "../out", "dataset_name": "../questions.jsonl",
            "model_name_or_path": fixture("tools/model"), "rewards": ["exact_match"],
            "per_device_train_batch_size": 4,
        });
        lab.write("rl/online.yaml", &keys.to_string());
        lab.run("data check rl/online.yaml", 1, "PPO and online DPO sample without them");
        lab.run("data check rl/online.yaml --set tools=[]", 0, "");
    }
    // The saved schemas suffice, as in a download from the hub.
    fs::create_dir(lab.0.folder().join("bare")).unwrap();
    for name in ["adapter_config.json", "adapter_model.safetensors", "prompt_format.json"] {
        let [from, to] = ["out", "bare"].map(|it| lab.0.folder().join(it).join(name));
        fs::copy(from, to).unwrap();
    }
    lab.run("generate bare --base model fig", 1, UNNAMED);
    lab.run("generate bare --base model fig --no-tools --max-new-tokens 2", 0, "");
    // A damaged card may be the only record of the tools.
    fs::remove_file(lab.0.folder().join("bare/prompt_format.json")).unwrap();
    lab.write("bare/.fleetune-card.json", "{");
    lab.run("generate bare --base model fig", 1, "cannot tell whether bare was trained with tools");
    lab.run("train rl/later.yaml --out later --device cpu --set tools=[]", 0, "");
    lab.run("generate later fig --max-new-tokens 2", 0, "");
    lab.run("train rl/r.yaml --out out --device cpu --resume latest", 0, "");
    // `--set` makes the path absolute, and a card has no folder of a machine.
    lab.run("train rl/r.yaml --out set --device cpu --set tools=[rl/lookup.py:lookup]", 0, "");
    let card = fs::read_to_string(lab.0.folder().join("set/README.md")).unwrap();
    assert!(card.contains("lookup.py:lookup") && !card.contains("/lookup.py"), "{card}");
    lab.run(&format!("eval model {ROWS} --tools lookup"), 2, "a file and its function");
    lab.run(&format!("eval model {ROWS} --max-tool-calling-iterations 2"), 2, "without `tools`");
}

#[test]
#[ignore = "needs Python"]
fn an_evaluation_job_has_the_stored_tools_of_its_training() {
    let mut lab = lab();
    lab.0.start_agent("desk", "2GiB");
    lab.run("submit rl/r.yaml", 0, "does not allow the job's rewards or tools");
    let of_base = format!("eval model --fleet {ROWS} --tools rl/lookup.py:lookup");
    lab.run(&of_base, 0, "--allow-reward-python");
    assert_eq!([1, 2].map(|job| lab.0.show(job)["phase"].clone()), ["queued", "queued"]);
    lab.write("rl/offset.txt", "1");
    lab.0.start_agent_with("open", &PYTHON, &[]);
    for job in [1, 2] {
        let job = lab.0.wait_job(job);
        assert_eq!(job["phase"], "succeeded", "{job:#}");
    }

    // Clones and evaluations have the data file as it was at the first submission.
    for _ in [3, 4] {
        lab.run("job clone 1 --wait", 0, "");
    }
    assert_eq!(scores(&lab, "3 --fleet --wait"), json!([1.0, 1.0]));
    lab.run(&format!("eval 4 --fleet {ROWS} --dry-run"), 0, "with the tools of job 4");
    assert_eq!(scores(&lab, "4 --fleet --wait --no-tools"), json!([0.0, null]));
    assert_eq!([5, 6].map(|job| lab.0.show(job)["max_new_tokens"].clone()), [72, 72]);
    lab.run("compare 3 4", 0, "the evaluations differ in `tools`");

    // A range repeats only the evaluation that had other tools.
    lab.run(
        &format!("eval 3-4 --fleet {ROWS} --no-base --wait"),
        0,
        "1 of 2 jobs have an equal evaluation",
    );
    lab.run(&format!("eval 1 --fleet {ROWS} --score shop.py:calls"), 2, "both have a file shop.py");
}

#[test]
#[ignore = "needs Python"]
fn later_jobs_have_the_tools_of_a_version_after_its_job_is_gone() {
    let mut lab = lab();
    lab.0.start_agent_with("open", &PYTHON, &[]);
    lab.run("submit rl/r.yaml --wait", 0, "");
    lab.run("model register 1 shop", 0, "");
    lab.run("job remove 1", 0, "");
    fs::remove_file(lab.0.folder().join("rl/shop.py")).unwrap();

    assert_eq!(scores(&lab, "model:shop@1 --fleet --wait"), json!([1.0, 1.0]));
    lab.run(&format!("generate model:shop@1 {ROWS} --fleet --out rows.jsonl"), 0, "1.0 calls");
    recipe(&lab, "later", &json!({"tools": null, "init_adapter": "model:shop@1"}));
    lab.run("submit rl/later.yaml --dry-run", 0, "neither tries them nor counts their schemas");
    let stages = json!({
        "later": {"recipe": "rl/later.yaml"},
        "test": {"eval": "questions.jsonl", "of": "later", "no_base": true},
    });
    lab.write("p.yaml", &json!({"stages": stages}).to_string());
    lab.run("pipeline p.yaml --wait", 0, "with the tools of model:shop@1");
    assert_eq!(lab.json("job show last")["summary"]["results"]["tools/call_frequency"], 1.0);

    lab.run("chat --fleet model:shop@1", 1, UNNAMED);
    lab.run("adapters pull model:shop@1 --out pulled", 0, "");
    lab.run(&format!("eval pulled --fleet {ROWS}"), 1, "their code is not stored");
    lab.run("model register pulled copy --disclose-tools", 1, "none can be disclosed");
}

#[test]
#[ignore = "needs Python"]
fn a_stage_tests_with_the_tools_of_its_training_unless_it_names_others() {
    let mut lab = lab();
    lab.0.start_agent_with("open", &PYTHON, &[]);
    let test = |tools: Value| json!({"eval": "questions.jsonl", "of": "rl", "no_base": true, "tools": tools});
    let stages = json!({
        "rl": {"recipe": "rl/r.yaml"},
        "with": test(Value::Null),
        "without": test(json!([])),
        "other": test(json!(["rl/lookup.py:lookup"])),
    });
    lab.write("p.yaml", &json!({"stages": stages}).to_string());
    let matches = |jobs: [u64; 3]| {
        jobs.map(|job| lab.0.show(job)["summary"]["results"]["exact_match"].clone())
    };
    lab.run("pipeline p.yaml --dry-run", 0, "the model can call `lookup`");
    lab.run("pipeline p.yaml --wait", 0, "");
    assert_eq!(matches([2, 3, 4]), [1.0, 0.0, 1.0]);
    let notes = String::from_utf8(lab.0.cli(&["pipeline", "show", "p"]).stderr).unwrap();
    assert!(
        notes.contains("differ in their tools: jobs 2; 3; 4") && !notes.contains("comparable"),
        "{notes}"
    );

    // Only the stage whose tool has changed runs again.
    let changed =
        fs::read_to_string(fixture("tools/lookup.py")).unwrap().replace("11 + 7", "12 + 7");
    lab.write("changed.py", &changed);
    let mut stages = stages;
    stages["other"]["tools"] = json!(["changed.py:lookup"]);
    lab.write("p.yaml", &json!({"stages": stages}).to_string());
    lab.run("pipeline p.yaml --wait", 0, "");
    let last = lab.json("job show last");
    assert_eq!([&last["id"], &last["summary"]["results"]["exact_match"]], [&json!(5), &json!(0.0)]);
}

#[test]
#[ignore = "needs Python"]
fn a_stage_is_refused_if_it_cannot_know_the_tools_of_the_best_trial() {
    let mut lab = lab();
    lab.0.start_agent_with("open", &PYTHON, &[]);
    let row = |text: &str| format!("{}\n", json!({"instruction": text, "output": "11"}));
    lab.write("rl/rows.jsonl", &["apple?", "pear?", "plum?"].map(row).concat());
    // These trials have the same loss, so their sweep is accepted.
    let search = json!({
        "model_name_or_path": fixture("tools/model"), "dataset_name": "rows.jsonl",
        "tools": ["lookup.py:lookup"], "test_split_size": 1, "predict_with_generate": true,
        "metric_for_best_model": "loss", "max_steps": 1, "max_length": 256,
        "eval_max_new_tokens": 8, "sweep": {"parameters": {"max_tool_calling_iterations": [1, 2]}},
    });
    lab.write("rl/s.yaml", &search.to_string());
    for (keys, status, said) in [
        ("", 1, "the trials differ in their tools"),
        (", tools: ['rl/lookup.py:lookup']", 0, ""),
        (", trials: all", 0, ""),
    ] {
        let test = format!("{{eval: questions.jsonl, of: s, max_new_tokens: 8{keys}}}");
        lab.write("p.yaml", &format!("stages: {{s: {{sweep: rl/s.yaml}}, test: {test}}}"));
        lab.run("pipeline p.yaml --dry-run", status, said);
    }
    let later = "whole: {merge: s}, test: {eval: questions.jsonl, of: whole, max_new_tokens: 8}";
    lab.write("p.yaml", &format!("stages: {{s: {{sweep: rl/s.yaml}}, {later}}}"));
    lab.run("pipeline p.yaml --dry-run", 1, "the trials differ in their tools");
}

#[test]
#[ignore = "needs Python"]
fn a_stage_discloses_the_tools_of_its_result_only_on_request() {
    let mut lab = lab();
    lab.0.start_agent_with("open", &PYTHON, &[]);
    let write = |recipe: &str, of: &str, disclose_tools: bool| {
        let keep = json!({"register": "shop", "of": of, "disclose_tools": disclose_tools});
        let stages = json!({"rl": {"recipe": recipe}, "whole": {"merge": "rl"}, "keep": keep});
        lab.write("p.yaml", &json!({"stages": stages}).to_string());
    };
    recipe(&lab, "bare", &json!({"tools": null}));
    for of in ["rl", "whole"] {
        write("rl/bare.yaml", of, true);
        lab.run("pipeline p.yaml", 1, "`disclose_tools` needs a training that runs tools");
    }
    // The weights stay the same, so only the first disclosure adds a version.
    for (disclose_tools, versions) in [(false, 1), (true, 2), (true, 2), (false, 2)] {
        write("rl/r.yaml", "whole", disclose_tools);
        let said = if disclose_tools { "read and run the code of its tools" } else { "" };
        lab.run("pipeline p.yaml --wait", 0, said);
        assert_eq!(lab.json("model show shop")["versions"].as_array().unwrap().len(), versions);
    }
}

#[test]
#[ignore = "needs Python"]
fn a_dry_run_counts_the_schemas_and_tries_the_environment() {
    let lab = lab();
    recipe(&lab, "short", &json!({"max_length": 72 + 40}));
    lab.run("submit rl/short.yaml --dry-run", 1, "96 tokens, longer than the 40");
    lab.run("submit rl/short.yaml", 0, "--dry-run counts them");
    lab.run("train rl/r.yaml --preview 1", 0, "Returns the value of a key.");

    let game = json!({"tools": [], "environment_factory": "lookup.py:Shelf", "rewards": [{"python": "shop.py:calls"}]});
    recipe(&lab, "game", &game);
    let tried =
        "`reset` adds \" Be brief.\" to the prompt, and `get_reward` gives 0 before any call";
    lab.run("submit rl/game.yaml --dry-run", 0, tried);
    let checked = lab.json("data check rl/game.yaml");
    assert_eq!(
        checked["reward_check"]["answers"][0]["rewards"],
        json!({"calls": 7.0, "Shelf": 0.0})
    );
    lab.run(&format!("eval model --fleet {ROWS} --recipe rl/game.yaml --dry-run"), 0, tried);

    lab.write("rl/shop.py", &SHOP.replace("ATTRIBUTE", "absent"));
    lab.run("submit rl/game.yaml --dry-run", 1, "the environment has no attribute `absent`");
    let class = |body: &str| {
        format!("class Shelf:\n    def reset(self, **row: object) -> None:\n        {body}\n")
    };
    recipe(
        &lab,
        "alone",
        &json!({"tools": [], "environment_factory": "lookup.py:Shelf", "rewards": []}),
    );
    lab.write("rl/lookup.py", &class("pass"));
    lab.run("submit rl/alone.yaml --dry-run", 1, "nothing scores the answers");
    lab.write(
        "rl/lookup.py",
        &class("row['level']\n    def get_reward(self) -> float:\n        return 0"),
    );
    lab.run("submit rl/alone.yaml --dry-run", 1, "KeyError: 'level'");
}

#[test]
#[ignore = "needs Python"]
fn every_check_warns_of_a_data_file_that_a_job_would_lack() {
    let lab = lab();
    recipe(&lab, "bare", &json!({"tools": ["shop.py:lookup"]}));
    for command in [
        "submit rl/bare.yaml --dry-run",
        "data check rl/bare.yaml",
        "init model questions.jsonl --set task=grpo --tools rl/shop.py:lookup --vram 8GiB --out -",
    ] {
        lab.run(command, 0, "offset.txt`, which its working folder lacks");
    }
}
