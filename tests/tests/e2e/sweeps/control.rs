//! A sweep is changed, repaired and tested.

use fleetune_tests::{demo_asset, wait_until};
use serde_json::{Value, json};

use super::commands::Lab;
use crate::small_model::small_model;

fn column(rows: &Value, key: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[key].clone()).collect()
}

#[test]
#[ignore = "slow"]
fn a_sweep_is_changed_repaired_and_tested() {
    let lab = Lab::new();
    let sweep = json!({"max_concurrent": 1, "parameters": {"learning_rate": [1e-3, 1e-4]}});
    lab.recipe("s", &json!({"max_steps": 1, "sweep": sweep}));
    lab.json("agent pause desk");
    lab.json("sweep s.yaml");
    lab.0.wait_submitted(1);
    lab.run("job priority --sweep s 1", 0, "`fleetune sweep priority s 1`");
    lab.json("sweep priority s 5");
    assert_eq!(lab.json("job show 1")["priority"], 5);
    lab.run("sweep concurrency s 2", 0, "`max_concurrent` is 2");
    lab.run("sweep concurrency s 0", 1, "must run 1 or more trials at once");
    lab.json("job cancel 1");
    lab.0.wait_submitted(2);
    assert_eq!(lab.json("job cancel 2")[0]["priority"], 5);
    lab.run("sweep wait s", 1, "no trial of the sweep is complete");

    lab.run("job retry 1 --set r=4", 0, "is not ranked: it has another");
    lab.json("job cancel 3");
    lab.json("agent resume desk");
    lab.run("job retry 1 --wait", 0, "job 4 fills trial 1 of `s`");
    lab.run("sweep wait s", 0, "1 cancelled trial has no result; `fleetune sweep retry s`");
    let sweep = lab.json("sweep retry s --wait");
    assert_eq!(column(&sweep["trials"], "job"), json!([4, 5]));
    assert_eq!(sweep["lost_trials"], 0);
    assert_eq!(column(&sweep["repeated_trials"], "job"), json!([3, 4]));
    assert!(sweep["repeated_trials"][0]["obstacle"].is_string(), "{sweep:#}");
    lab.run("sweep retry s", 1, "has no failed or cancelled trial");
    lab.run("compare s", 0, "job 3 repeats trial 1");

    let rows = std::fs::read_to_string(demo_asset("held_out.jsonl")).unwrap();
    lab.write("test.jsonl", rows.lines().next().unwrap());
    let flags = "--data test.jsonl --max-new-tokens 1 --no-base --wait";
    let best = lab.json(&format!("eval --sweep s --best 1 {flags}"));
    assert_eq!(column(&best, "job"), json!([sweep["best"]]));
    let both = lab.json(&format!("eval 4-5 --fleet {flags}"));
    // The best trial has its evaluation already.
    assert_eq!(column(&both, "evaluation"), json!([6, 7]));
    assert_eq!(both[1]["sweep_keys"], json!({"learning_rate": "0.0001"}));
    assert!(both[0]["loss"].is_number() && both[1]["loss"].is_number(), "{both:#}");
}

#[test]
fn all_commands_agree_on_the_best_mean_over_seeds() {
    let lab = Lab::new();
    let keys = json!({
        "max_steps": 1, "sweep": {"parameters": {"r": [2, 4], "seed": [2, 1]}},
        "sweep_mean_over_seeds": true, "priority": -1,
        "sweep_tied_keys": {"lora_alpha": {"follows": "r", "factor": 2}},
    });
    lab.recipe("s", &keys);
    let sweep = lab.json("sweep s.yaml --wait");
    let groups = &sweep["seed_groups"];
    assert_eq!(column(groups, "n"), json!([2, 2]));
    assert_eq!((&groups[0]["jobs"][0], &groups[0]["mean"]), (&sweep["best"], &sweep["best_value"]));
    lab.run("sweep show s", 0, "(mean of 2 seeds");
    lab.run("estimate s.yaml", 0, "without its `sweep`");
    assert_eq!(lab.json("job show sweep:s")["id"], sweep["best"]);

    let compared = lab.json("compare s");
    assert_eq!(compared["jobs"][0]["id"], sweep["best"]);
    assert_eq!(column(&compared["groups"], "jobs"), column(groups, "jobs"));
    lab.run("sweep best s", 0, "keeps the trial's priority -1");
    let recipe = &lab.json("sweep best s")["recipe"];
    assert_eq!(recipe["seed"], 2);
    assert_eq!(recipe["lora_alpha"].as_f64(), recipe["r"].as_f64().map(|r| 2.0 * r));
}

#[test]
#[ignore = "slow"]
fn the_sweep_of_init_grows_past_its_edge() {
    let lab = Lab::new();
    std::os::unix::fs::symlink(small_model(), lab.0.folder().join("base")).unwrap();
    std::fs::copy(demo_asset("data.jsonl"), lab.0.folder().join("rows.jsonl")).unwrap();
    let init = "init base rows.jsonl --sweep --set name=s --set max_steps=3";
    // Scripts read these keys, change them and extend the sweep, so only --grow gives the grid.
    let recipe = &lab.json(&format!("{init} --out -"))["recipe"];
    assert!(recipe["sweep"]["max_trials"] == 4 && recipe["sweep_grow"].is_null(), "{recipe}");
    assert_eq!(recipe["sweep"]["parameters"]["learning_rate"]["max"], 3.162e-3);
    for (flags, rates) in
        [("--out -", [5e-4, 1.5e-3, 4.5e-3]), ("--set learning_rate=3e-4", [1e-4, 3e-4, 9e-4])]
    {
        let recipe = &lab.json(&format!("{init} --grow {flags}"))["recipe"];
        assert_eq!(recipe["sweep"]["parameters"]["learning_rate"], json!(rates));
    }
    lab.run("sweep recipe.yaml --dry-run", 0, "begins with 3 trials, and grows to at most 8");
    let advice = "at the high edge of the search; `fleetune sweep extend s --trials 3`";
    lab.run("sweep recipe.yaml --set sweep.max_trials=4 --wait", 0, advice);
    assert_eq!(lab.json("sweep show s")["edges"][0]["next"], 8.1e-3);
    lab.run("sweep recipe.yaml --dry-run", 0, "duration of the whole sweep on");
    let trials = lab.json("sweep recipe.yaml --dry-run");
    assert!(trials[0]["sweep_durations"][0]["gpu"].is_string(), "{trials}");
    lab.json("sweep extend s --trials 6");
    let sweep = lab.json("sweep wait s");
    let best: f64 = sweep["best_values"]["learning_rate"].as_str().unwrap().parse().unwrap();
    assert!(best > 8e-3 && sweep["edges"].is_null(), "{sweep:#}");
}

#[test]
#[ignore = "slow"]
fn a_stopped_sweep_keeps_its_weights_until_it_is_removed() {
    let lab = Lab::new();
    let sweep = json!({"strategy": "grid", "max_concurrent": 1, "parameters": {"r": [2, 4]}});
    lab.recipe("s", &json!({"max_steps": 100_000, "eval_steps": 1, "sweep": sweep}));
    std::fs::rename(lab.0.folder().join("s.yaml"), lab.0.folder().join("stop")).unwrap();
    assert_eq!(lab.json("sweep stop")["sweep"], "s", "without a name, `stop` is the recipe");
    lab.0.wait_submitted(1);
    wait_until("two steps", || lab.json("job list")[0]["steps"].as_u64() >= Some(2));
    lab.run("sweep wait s --timeout 1s", 124, "the sweep has not ended");
    lab.run("sweep remove s", 1, "sweep `s` has not ended");
    for _ in 0..2 {
        let stopped = lab.json("sweep stop s");
        assert_eq!((&stopped["phase"], &stopped["best"]), (&json!("cancelled"), &json!(1)));
    }
    lab.run("sweep logs s --no-steps", 0, "==> job 1 s-1 <==");
    assert_eq!(lab.json("generate sweep:s Hi --max-new-tokens 2")["prompt"], "Hi");
    assert_eq!(lab.json("sweep remove s --yes")["jobs"], json!([1]));
    assert_eq!(lab.json("sweep list"), json!([]));
}

#[test]
#[ignore = "slow"]
fn trials_that_stop_before_an_evaluation_can_be_scored_and_pulled() {
    let lab = Lab::new();
    let sweep = json!({"strategy": "grid", "max_concurrent": 1, "parameters": {"r": [2, 4]}});
    lab.recipe("s", &json!({"max_steps": 100_000, "eval_strategy": "steps", "eval_steps": 50_000, "sweep": sweep}));
    lab.json("sweep s.yaml");
    lab.0.wait_submitted(1);
    wait_until("two steps", || lab.json("job list")[0]["steps"].as_u64() >= Some(2));
    let rows = std::fs::read_to_string(demo_asset("held_out.jsonl")).unwrap();
    lab.write("test.jsonl", rows.lines().next().unwrap());
    let eval = "eval job:1 --data FILE --fleet --wait";
    let pull = "adapters pull 1 --out DIR";
    lab.run("sweep stop s", 0, eval);
    for command in ["sweep best s", "adapters pull s --out o", "eval --sweep s --data test.jsonl"] {
        lab.run(command, 1, pull);
    }
    lab.run("sweep best s", 1, "`fleetune job resume 1` completes and ranks them");
    lab.json(&eval.replace("FILE", "test.jsonl --max-new-tokens 1"));
    lab.json(pull);
}

#[test]
#[ignore = "slow"]
fn commands_say_that_their_work_is_queued() {
    let lab = Lab::new();
    lab.recipe("one", &json!({}));
    lab.recipe("s", &json!({"sweep": {"max_trials": 1, "parameters": {"r": [2, 4]}}}));
    lab.json("sweep s.yaml --wait");
    let rows = std::fs::read_to_string(demo_asset("held_out.jsonl")).unwrap();
    lab.write("test.jsonl", rows.lines().next().unwrap());
    let eval = "eval --sweep s --data test.jsonl --max-new-tokens 1 --wait";
    lab.run(eval, 0, "queued evaluation jobs: 2");
    lab.json("agent drain desk");
    lab.write("p.yaml", "name: p\nstages:\n  a: {recipe: one.yaml}\n");
    let undo = "`fleetune agent drain desk --undo`";
    lab.run("agent resume desk", 0, undo);
    lab.run("pipeline p.yaml", 0, undo);
    lab.0.wait_submitted(3);
    lab.run("pipeline wait p --timeout 2s", 124, "a submitted as job 3");
    lab.run("submit one.yaml", 0, "every connected agent is draining");
}

#[test]
#[ignore = "slow"]
fn an_evaluation_without_answers_is_repeated_only_under_a_higher_limit() {
    let lab = Lab::new();
    lab.recipe("s", &json!({"sweep": {"parameters": {"r": [2]}}}));
    lab.json("sweep s.yaml --wait");
    let row =
        json!({"prompt": "Tide?", "completion": "The tide is low,\nand we wait for the flood."});
    lab.write("test.jsonl", &format!("{row}\n"));
    for (limit, jobs) in [(2, 2), (2, 2), (1, 2), (40, 3)] {
        lab.json(&format!("eval --sweep s --data test.jsonl --max-new-tokens {limit} --wait"));
        assert_eq!(lab.json("jobs --all").as_array().unwrap().len(), jobs, "{limit}");
    }
}

#[test]
#[ignore = "slow"]
fn a_pipeline_removes_only_the_jobs_that_it_does_not_share() {
    let lab = Lab::new();
    lab.recipe("one", &json!({}));
    lab.recipe("s", &json!({"sweep": {"max_trials": 1, "parameters": {"r": [2, 4]}}}));
    lab.write("p.yaml", "name: p\nstages:\n  a: {recipe: one.yaml}\n  b: {sweep: s.yaml}\n");
    lab.json("pipeline p.yaml");
    assert_eq!(lab.json("pipeline wait p")["phase"], "succeeded");
    lab.run("pipeline logs p", 0, "==> job 2 ");
    lab.write("q.yaml", "name: q\nstages:\n  a: {recipe: one.yaml}\n");
    for file in ["p.yaml", "q.yaml"] {
        let plan = lab.run(&format!("pipeline {file} --dry-run"), 0, "reuses an earlier result");
        assert!(!plan.contains("duration"), "{plan}");
    }
    lab.write("r.yaml", "stages:\n  a: {recipe: one.yaml}\n  b: {merge: a}\n");
    lab.run("pipeline r.yaml --dry-run", 0, "no duration: only the duration of training");
    lab.json("pipeline q.yaml --wait");
    lab.run("pipeline remove q", 1, "has no job to remove");
    lab.run("pipeline remove p --dry-run", 0, "other pipelines have reused stay: 1;");
    assert_eq!(lab.json("pipeline remove p --yes")["jobs"], json!([2]));
    lab.json("sweep s.yaml --name p-b --wait");
    lab.run("pipeline remove p", 1, "has no job to remove");
}

#[test]
#[ignore = "slow"]
fn a_stopped_pipeline_keeps_the_weights_of_its_running_stages() {
    let lab = Lab::new();
    lab.recipe("long", &json!({"max_steps": 100_000}));
    let sweep = json!({"strategy": "grid", "max_concurrent": 1, "parameters": {"r": [2, 4]}});
    lab.recipe("s", &json!({"max_steps": 100_000, "eval_steps": 1, "sweep": sweep}));
    let later = "b: {recipe: long.yaml, needs: [a]}";
    for (name, stages, phase) in [
        ("job", format!("a: {{recipe: long.yaml}}, {later}"), "cancelled"),
        ("sweep", format!("a: {{sweep: s.yaml}}, {later}"), "cancelled"),
        ("alone", "a: {recipe: long.yaml}".into(), "succeeded"),
    ] {
        lab.write("p.yaml", &format!("{{name: {name}, stages: {{{stages}}}}}"));
        lab.json("pipeline p.yaml");
        let running = || lab.json("job list --phase running");
        wait_until("two steps", || running()[0]["steps"].as_u64() >= Some(2));
        let job = running()[0]["id"].clone();
        for _ in 0..2 {
            assert_eq!(lab.json(&format!("pipeline stop {name}"))["phase"], phase, "{name}");
        }
        assert_eq!(running(), json!([]));
        lab.json(&format!("adapters pull {job} --out {name}"));
    }
    let shown = lab.run("pipeline wait job", 1, "job 1 has stopped after step");
    assert!(shown.contains(" stopped ") && !shown.contains("failed"), "{shown}");
    assert!(!lab.run("pipeline p.yaml --dry-run", 0, "").contains("reuses"));
    lab.json("agent drain desk");
    lab.json("pipeline p.yaml --name queued");
    assert_eq!(lab.json("pipeline stop queued")["phase"], "cancelled");
}

#[test]
#[ignore = "slow"]
fn followed_logs_have_each_line_of_every_job_once() {
    let lab = Lab::new();
    let rates = json!({"learning_rate": [1e-2, 1e-3, 1e-4]});
    let sweep = json!({"strategy": "asha", "max_concurrent": 2, "parameters": rates});
    lab.recipe("s", &json!({"max_steps": 9, "sweep": sweep}));
    lab.recipe("one", &json!({}));
    lab.write(
        "p.yaml",
        "stages: {a: {recipe: one.yaml}, b: {recipe: one.yaml, needs: [a], set: {r: 4}}}",
    );
    for (noun, name, last_job) in [("sweep", "s", 3), ("pipeline", "p", 5)] {
        lab.json(&format!("{noun} {name}.yaml --name {name}"));
        let [followed, stored] = [" -f", ""].map(|flag| {
            let text = lab.run(&format!("{noun} --json logs {name}{flag}"), 0, "");
            let mut lines: Vec<Value> =
                text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
            lines.sort_by_key(|line| line["job"].as_u64());
            lines
        });
        assert_eq!(followed, stored);
        assert_eq!(followed.last().unwrap()["job"], last_job);
    }
}
