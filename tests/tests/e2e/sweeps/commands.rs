//! Commands that change sweeps, use old results or pick jobs do what was asked, or say why not.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use fleetune_tests::{Sandbox, demo_asset, wait_until};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::small_model::small_model;
use crate::sweeps::ended;

pub(crate) struct Lab(pub(crate) Sandbox);

impl Lab {
    pub(crate) fn new() -> Self {
        let mut sandbox = Sandbox::new(PROGRAM);
        sandbox.start_agent("desk", "64MiB");
        Self(sandbox)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.0.folder().join(name), text).unwrap();
    }

    /// Writes a short recipe to `NAME.yaml`.
    pub(crate) fn recipe(&self, name: &str, keys: &Value) {
        let mut recipe = json!({
            "name": name, "model_name_or_path": small_model(), "max_length": 64,
            "dataset_name": demo_asset("data.jsonl"), "max_steps": 2, "r": 2,
        });
        recipe.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        self.write(&format!("{name}.yaml"), &recipe.to_string());
    }

    /// Asserts the exit status of a command and a part of its output. Returns its stdout.
    #[track_caller]
    pub(crate) fn run(&self, command: &str, status: i32, expected: &str) -> String {
        let output = self.0.cli(&command.split(' ').collect::<Vec<_>>());
        let [out, notes] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        assert_eq!(output.status.code(), Some(status), "{command}: {out}{notes}");
        assert!(out.contains(expected) || notes.contains(expected), "{command}: {out}{notes}");
        out.into_owned()
    }

    #[track_caller]
    pub(crate) fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.run(&format!("--output json {command}"), 0, "")).unwrap()
    }

    /// Returns the path of a job's input file in the coordinator's folder, if it is there.
    fn blob(&self, input: &Value) -> Option<std::path::PathBuf> {
        let hash = input["blob"].as_str().unwrap();
        let mut paths = vec![self.0.folder().join("coordinator/blobs")];
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            } else if path.to_string_lossy().ends_with(&hash[8..]) {
                return Some(path);
            }
        }
        None
    }
}

#[test]
#[ignore = "slow"]
fn every_task_measures_its_metrics_and_the_highest_reward_wins() {
    let lab = Lab::new();
    let pair =
        json!({"prompt": "What is snow?", "chosen": " It is white.", "rejected": " No idea."});
    lab.write("pairs.jsonl", &format!("{pair}\n").repeat(4));
    let rated = |completion, label| json!({"prompt": "What is snow?", "completion": completion, "label": label});
    let rows = format!("{}\n{}\n", rated(" It is white.", true), rated(" No idea.", false));
    lab.write("rated.jsonl", &rows.repeat(4));
    for task in ["dpo", "kto", "orpo", "cpo", "simpo", "reward"] {
        let metric = if task == "reward" { "margin" } else { "rewards/margins" };
        let rows = if task == "kto" { "rated.jsonl" } else { "pairs.jsonl" };
        lab.recipe(
            task,
            &json!({
                "task": task, "dataset_name": rows, "eval_dataset": rows,
                "metric_for_best_model": metric, "max_steps": 4,
                "sweep": {"parameters": {"learning_rate": [1e-12, 3e-3]}},
            }),
        );
        let sweep = lab.json(&format!("sweep {task}.yaml --wait"));
        let (metric, learned) = (format!("eval_{metric}"), &sweep["trials"][1]);
        assert_eq!((&sweep["metric"], &sweep["best"]), (&json!(metric), &learned["job"]), "{task}");
        let measured = &lab.json(&format!("job show {}", sweep["best"]))["latest"];
        assert_eq!(measured[&metric], learned["results"][0]["value"], "{task}");
        let task: fleetune_shared::recipe::FinetuningTask =
            serde_json::from_value(task.into()).unwrap();
        assert!(task.eval_metrics().iter().all(|name| measured[name].is_number()), "{measured}");
    }
}

#[test]
#[ignore = "slow"]
fn every_view_has_the_scores_of_the_kept_weights() {
    let lab = Lab::new();
    let row = |answer| format!("{}\n", json!({"prompt": "Calm?", "completion": answer}));
    lab.write("yes.jsonl", &row(" Yes").repeat(8));
    lab.write("no.jsonl", &row(" Not at all, it is a storm"));
    // No answer matches, so the held-out loss decides, and it rises.
    lab.write("questions.csv", "question,answer\nCalm?,Not at all it is a storm\n");
    let mut keys = json!({
        "dataset_name": "yes.jsonl", "eval_dataset": "no.jsonl", "eval_tasks": "questions.csv",
        "eval_max_new_tokens": 2, "max_steps": 12, "eval_steps": 2, "learning_rate": 3e-2,
        "modules_to_save": ["lm_head"], "metric_for_best_model": "exact_match",
        "load_best_model_at_end": true,
    });
    lab.recipe("kept", &keys);
    let job = lab.json("submit kept.yaml --wait");
    let (step, loss) = (&job["scores"]["step"], &job["scores"]["metrics"]["eval_loss"]);
    assert!(loss.as_f64().unwrap() < job["summary"]["eval_loss_last"].as_f64().unwrap());
    assert_eq!((step, loss), (&job["summary"]["best"]["step"], &job["eval_loss"]));
    assert_eq!(lab.json("job show 1")["scores"], job["scores"]);
    for list in ["job wait 1", "jobs --all", "adapters"] {
        assert_eq!(&lab.json(list)[0]["eval_loss"], loss, "{list}");
    }
    assert_eq!(&lab.json("adapters")[0]["artifact"]["step"], step);
    assert_eq!(&lab.json("compare 1")["jobs"][0]["metrics"]["eval_loss"]["value"], loss);

    let is_kept = |found: &Value| (found.as_f64().unwrap() - loss.as_f64().unwrap()).abs() < 1e-4;
    assert!(is_kept(&lab.json("train kept.yaml --out kept")["scores"]["metrics"]["eval_loss"]));
    keys["sweep"] = json!({"parameters": {"learning_rate": [3e-2]}});
    lab.recipe("swept", &keys);
    assert!(is_kept(&lab.json("sweep swept.yaml --wait")["trials"][0]["results"][0]["eval_loss"]));
}

#[test]
#[ignore = "slow"]
fn a_sweep_ranks_by_exact_match() {
    let lab = Lab::new();
    let turns = [("user", "Calm?"), ("assistant", "Yes")];
    let turns = turns.map(|(role, content)| json!({"role": role, "content": content}));
    lab.write("calm.jsonl", &format!("{}\n", json!({"messages": turns})).repeat(8));
    lab.write("questions.csv", "question,answer\nCalm?,Yes\n");
    let sweep = |metric| {
        json!({
            "dataset_name": "calm.jsonl", "eval_tasks": "questions.csv", "eval_max_new_tokens": 8,
            "max_steps": 40, "eval_steps": 40, "modules_to_save": ["lm_head"],
            "sweep": {"metric": metric, "parameters": {"learning_rate": [1e-12, 1e-2]}},
        })
    };
    lab.recipe("calm", &sweep("exact_match"));
    let ended = lab.json("sweep calm.yaml --wait");
    let values = [0, 1].map(|trial| &ended["trials"][trial]["results"][0]["value"]);
    assert_eq!(
        (&ended["metric"], values),
        (&json!("eval_exact_match"), [&json!(0.0), &json!(1.0)])
    );
    assert_eq!(ended["best"], ended["trials"][1]["job"]);

    lab.recipe("calm", &sweep("acc"));
    lab.run("sweep calm.yaml", 1, "but not `eval_acc`");
}

#[test]
#[ignore = "slow"]
fn bad_sweeps_fail_early_and_a_grid_must_run_whole() {
    let lab = Lab::new();
    lab.recipe("typo", &json!({"sweep": {"metric": "eval_acuracy", "parameters": {"r": [2]}}}));
    lab.run("sweep typo.yaml --dry-run", 1, "`sweep.metric`");
    lab.write("p.yaml", "name: p\nstages: {a: {sweep: typo.yaml}}");
    lab.run("pipeline p.yaml", 1, "`sweep.metric`");
    lab.recipe("kinds", &json!({"r": null, "sweep": {"parameters": {"use_peft": [true, false]}}}));
    lab.write("p.yaml", "name: p\nstages: {a: {sweep: kinds.yaml}, b: {merge: a}}");
    lab.run("pipeline p.yaml", 1, "sweeps `use_peft`");
    assert_eq!(lab.json("jobs --all"), json!([]));

    // The larger rank needs 73 MiB, and the GPU has 64.
    lab.recipe(
        "s",
        &json!({
            "model_name_or_path": demo_asset("model"),
            "per_device_train_batch_size": 65536, "gradient_checkpointing": "none",
            "sweep": {"parameters": {"r": [2, 128]}},
        }),
    );
    let table = lab.run("sweep s.yaml --wait", 1, "1 of 2 combinations could not run");
    assert!(!table.contains("combinations could not run"), "only the error says it: {table}");

    let other = json!({"values": [demo_asset("held_out.jsonl")], "when": {"r": 2}});
    lab.write("new.jsonl", r#"{"instruction": "What colour is snow?", "output": "White."}"#);
    let sweep = json!({"parameters": {"r": [2, 4], "dataset_name": other}});
    lab.recipe("when", &json!({"eval_dataset": "new.jsonl", "sweep": sweep}));
    lab.run("sweep when.yaml --wait", 0, "2 of 2 trials have results");
    let rows = |job: u64| lab.json(&format!("job show {job}"))["summary"]["rows"].as_u64();
    assert!(rows(2) < rows(3));
}

#[test]
#[ignore = "slow"]
fn results_of_a_sweep_are_used_until_they_are_removed() {
    let lab = Lab::new();
    let sweep = json!({"max_trials": 1, "parameters": {"r": [2, 4, 8]}});
    lab.recipe("s", &json!({"eval_dataset": demo_asset("held_out.jsonl"), "sweep": sweep}));
    lab.run("sweep s.yaml --wait", 0, "adapters pull 1");
    lab.run("sweep s.yaml --wait", 0, "now means this sweep, which is `sweep:s-2`");
    lab.run("sweep show s", 0, "the previous sweep of that name is `sweep:s:first`");
    assert_eq!(lab.json("sweep show last")["jobs"][0]["name"], "s-2-1");
    lab.run("sweep extend last --trials 3", 1, "only 2 more");
    lab.json("sweep extend last --trials 1");
    assert_eq!(ended(&lab.0, "s-2")["trials"][1]["job"], 3);

    lab.run("sweep best s:first --submit", 0, "also trains on the rows of `eval_dataset`");
    let lines = |name| fs::read_to_string(demo_asset(name)).unwrap().lines().count();
    let job = lab.0.wait_job(4);
    assert_eq!(job["summary"]["rows"], lines("data.jsonl") + lines("held_out.jsonl"), "{job:#}");

    for _ in 0..2 {
        assert_eq!(lab.json("adapters pull 1 --out best")["replaced"], json!([]));
    }
    lab.run("adapters pull 3 --out best", 0, "holds another result");

    lab.run("adapters remove --sweep typo", 1, "no sweep is named `typo`");
    lab.run("job remove 1 --failed", 0, "skipped 1");
    lab.run("adapters remove --pruned", 0, "nothing to remove");
    assert_eq!(lab.json("adapters list --pruned"), json!([]));
    let stored = lab.json("coordinator du --by-user");
    for kind in ["results", "models", "data", "logs"] {
        assert!(stored["kinds"][kind].as_u64() > Some(0), "{stored:#}");
    }
    lab.json("adapters remove 1-4 --yes");
    wait_until("the files to go", || lab.blob(&job["inputs"][0]).is_none());
    lab.run("sweep show s:first", 0, "its result was removed");
    lab.run("sweep extend s:first --trials 1", 1, "model or data was removed");
    lab.run("sweep best s:first --submit", 1, "model or data of job 1 was removed");
}

#[test]
#[ignore = "slow"]
fn last_is_the_users_submission_and_cancel_says_what_it_did() {
    let lab = Lab::new();
    lab.recipe("one", &json!({}));
    lab.recipe("s", &json!({"sweep": {"max_trials": 1, "parameters": {"r": [2, 4, 8]}}}));
    lab.json("sweep s.yaml --wait");
    assert_eq!(lab.json("job show last")["id"], 1);
    lab.run("job cancel 1", 0, "not cancelled: job 1 has already ended (succeeded)");
    lab.json("agent pause desk");
    lab.json("submit one.yaml");
    lab.json("sweep extend s --trials 1");
    lab.0.wait_submitted(3);
    assert_eq!(lab.json("job cancel last")[0]["id"], 2);
    lab.run("job cancel 1-2", 0, "job 1 has already ended");
    lab.run("job cancel 2 99 3", 1, "done: 2; not done: 99 3");
    lab.json("submit one.yaml --user somebody-else");
    lab.run("job cancel last", 1, "belongs to `somebody-else`");
    lab.json("sweep pause s");
    lab.run("sweep extend s --trials 1", 0, "stays paused");
    assert_eq!(lab.json("sweep show s")["phase"], "paused");
}

#[test]
#[ignore = "slow"]
fn a_wait_names_a_pause_and_an_extension_keeps_it() {
    let lab = Lab::new();
    lab.recipe("s", &json!({"sweep": {"max_trials": 1, "parameters": {"r": [2, 4, 8]}}}));
    for command in ["agent pause desk", "sweep s.yaml", "sweep pause s"] {
        lab.json(command);
    }
    for command in ["sweep extend s --trials 1", "sweep resume s", "sweep pause s"] {
        lab.json(command);
    }
    let mut wait = fleetune_tests::command(PROGRAM);
    wait.args(["sweep", "wait", "s"]).env("FLEETUNE_COORDINATOR", lab.0.url());
    let mut waiting = wait.stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(waiting.stderr.take().unwrap()).lines().map(Result::unwrap);
    let note = notes.find(|line| line.starts_with("the sweep")).unwrap();
    waiting.kill().and_then(|()| waiting.wait()).unwrap();
    assert!(note.contains("is paused; `fleetune sweep resume s`"), "{note}");

    lab.run("sweep extend s --trials 1", 0, "stays paused");
    lab.json("agent resume desk");
    lab.json("sweep resume s");
    lab.json("sweep wait s --timeout 5m");
    assert_eq!(lab.json("sweep show s")["jobs"].as_array().unwrap().len(), 3);
}

#[test]
#[ignore = "slow"]
fn a_pull_of_last_brings_the_results_of_an_evaluation_of_its_weights() {
    let lab = Lab::new();
    let folder = lab.0.folder();
    lab.recipe("one", &json!({}));
    lab.write("rows.jsonl", r#"{"question": "sky?", "answer": "blue"}"#);
    let evaluate = "eval 1 --fleet --data rows.jsonl --max-new-tokens 2 --no-base --wait";
    lab.json("submit one.yaml --wait");
    lab.json(evaluate);
    lab.json("adapters pull 2 --out scores");
    assert_eq!(lab.json("adapters pull last --out out")["job"], 1);
    for name in ["results.json", "answers.jsonl"] {
        let read = |out: &str| fs::read(folder.join(out).join(name)).unwrap();
        assert_eq!(read("out"), read("scores"));
    }
    assert!(folder.join("out/adapter_model.safetensors").exists());

    fs::create_dir(folder.join("own")).unwrap();
    lab.write("own/results.json", "mine");
    lab.run("adapters pull last --out own", 0, "has its own results.json");
    assert_eq!(fs::read_to_string(folder.join("own/results.json")).unwrap(), "mine");
    lab.write("out/answers.jsonl", "mine");
    lab.run("adapters pull last --out out", 0, "has its own answers.jsonl");
    assert_eq!(fs::read_to_string(folder.join("out/answers.jsonl")).unwrap(), "mine");

    lab.json("submit one.yaml --set r=4 --wait");
    lab.json(evaluate);
    lab.run("adapters pull last --out out", 0, "job 4 has evaluated other weights");
    assert!(!folder.join("out/results.json").exists());
}

#[test]
#[ignore = "slow"]
fn pipeline_keeps_what_it_needs_and_repeats_what_is_gone() {
    let lab = Lab::new();
    lab.recipe("one", &json!({}));
    lab.recipe("s", &json!({"sweep": {"max_trials": 1, "parameters": {"r": [2, 4]}}}));
    let stages = "name: p\nstages:\n  a: {recipe: one.yaml}\n  b: {sweep: s.yaml}\n";
    lab.write("p.yaml", stages);
    lab.json("pipeline p.yaml --wait");
    lab.json("agent pause desk");
    lab.write("more.yaml", &format!("{stages}  c: {{merge: b}}"));
    lab.json("pipeline more.yaml");
    lab.0.wait_submitted(3);
    lab.run("job remove 1", 1, "pipeline `p-2` needs the result of job 1");
    lab.run("adapters remove --sweep p-b", 1, "pipeline `p-2` needs the result of job 2");
    lab.run("sweep extend p-b --trials 1", 1, "pipeline `p-2` uses its best trial");
    assert_eq!(lab.json("adapters remove --ended-before 0s")["jobs"], json!([]));

    lab.json("pipeline cancel last");
    lab.json("adapters remove 1-2 --yes");
    assert_eq!(lab.json("pipeline show p:first")["stages"][1]["phase"], "succeeded");
    assert_eq!(lab.json("pipeline show p")["phase"], "cancelled");
    lab.json("agent resume desk");
    assert_eq!(lab.json("pipeline p.yaml --wait")["stages"][1]["phase"], "succeeded");
    assert_eq!(lab.json("pipeline p.yaml --wait")["stages"][1]["phase"], "reused");
}

#[test]
#[ignore = "slow"]
fn init_writes_a_sweep_that_runs_with_its_tasks() {
    let lab = Lab::new();
    lab.write("qa.csv", "question,answer\nWho?,Me.\nWhere?,Here.\nWhen?,Now.\n");
    lab.write("tasks.jsonl", r#"{"prompt": "Who?", "pattern": "Me"}"#);
    std::os::unix::fs::symlink(small_model(), lab.0.folder().join("base")).unwrap();
    let init = "init base qa.csv --sweep --set eval_tasks=tasks.jsonl --set eval_on_start=true \
                --set sweep.max_trials=2 --set max_steps=2";
    lab.run(&format!("{init} --set max_length=64"), 1, "lower `eval_max_new_tokens`");
    let recipe = &lab.json(init)["recipe"];
    assert_eq!(
        (&recipe["max_length"], &recipe["sweep"]["stratified"]),
        (&json!(128), &json!(true))
    );
    lab.run("estimate recipe.yaml", 0, "; data type ");
    lab.json("sweep recipe.yaml --wait");
    let is_low = [1, 2].map(|id| {
        let job = lab.json(&format!("job show {id}"));
        assert!(job["initial_eval_metrics"]["eval_exact_match"].is_number(), "{job}");
        job["sweep_keys"]["learning_rate"].as_str().unwrap().parse::<f64>().unwrap() < 1e-3
    });
    assert_ne!(is_low[0], is_low[1]);
    lab.run("job show 1", 0, "data type     float32");
}
