//! The stop of a sweep or a pipeline among real processes.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::{Value, json};

use super::commands::Lab;
use crate::PROGRAM;

fn phases(rows: &Value) -> Vec<&str> {
    rows.as_array().unwrap().iter().map(|row| row["phase"].as_str().unwrap()).collect()
}

#[test]
#[ignore = "slow"]
fn no_job_follows_a_stop_whose_client_and_coordinator_are_killed() {
    let lab = Lab::new();
    lab.recipe("long", &json!({"max_steps": 100_000, "save_steps": 1}));
    lab.recipe("later", &json!({}));
    let sweep = json!({"max_concurrent": 1, "parameters": {"r": [2, 4]}});
    lab.recipe("s", &json!({"sweep": sweep}));
    let stages = "{a: {recipe: long.yaml}, b: {recipe: later.yaml, needs: [a]}, \
                  c: {sweep: s.yaml, needs: [a]}}";
    lab.write("p.yaml", &format!("{{name: p, stages: {stages}}}"));
    lab.json("pipeline p.yaml");
    lab.0.wait_submitted(1);
    let trainer = lab.0.freeze(1, 3);

    let mut stop = fleetune_tests::command(PROGRAM);
    stop.args(["pipeline", "stop", "p"]).env("FLEETUNE_COORDINATOR", lab.0.url());
    let mut stopping = stop.stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(stopping.stderr.take().unwrap()).lines().map(Result::unwrap);
    let is_acknowledged = notes.any(|line| line.contains("begins nothing more"));
    stopping.kill().and_then(|()| stopping.wait()).unwrap();
    assert!(is_acknowledged);
    let card = lab.run("pipeline show p", 0, "it was stopped");
    assert!(card.contains("pipeline p: stopping"), "{card}");
    lab.0.kill_coordinator();
    trainer.thaw();
    lab.0.start_coordinator();

    lab.run("pipeline wait p --timeout 5m", 1, "the pipeline was cancelled");
    assert_eq!(phases(&lab.json("job list --all")), ["succeeded"]);
    assert_eq!(phases(&lab.json("pipeline show p")["stages"])[1..], ["waiting"; 2]);
}

#[test]
#[ignore = "slow"]
fn a_stopped_sweep_is_continued_by_its_pipeline_and_completed_by_a_resumed_job() {
    let lab = Lab::new();
    // The first trial ends at once, and the second is long enough to be stopped.
    let sweep = json!({"max_concurrent": 1, "parameters": {"max_steps": [1, 100_000]}});
    lab.recipe("s", &json!({"eval_steps": 1, "sweep": sweep}));
    lab.write("p.yaml", "{name: p, stages: {a: {sweep: s.yaml}}}");
    let stop_in_job = |job: u64, command: &str| {
        lab.0.wait_submitted(job);
        fleetune_tests::wait_until("two steps", || {
            lab.json("job list --phase running")[0]["steps"].as_u64() >= Some(2)
        });
        assert_eq!(lab.json(command)["phase"], "cancelled");
    };
    lab.json("pipeline p.yaml");
    stop_in_job(2, "pipeline stop p");
    let sweep = lab.json("sweep show p-a");
    assert_eq!(sweep["stopped_trials"][0]["job"], 2);
    assert!(sweep["stopped_trials"][0]["seen"].as_f64().unwrap() < 0.5, "{sweep:#}");

    lab.run("pipeline p.yaml --dry-run", 0, "continues the sweep `p-a`");
    lab.json("pipeline p.yaml --name q");
    stop_in_job(3, "pipeline stop q");
    assert_eq!(lab.json("pipeline remove q --dry-run --yes")["jobs"], json!([3]));
    lab.run("pipeline logs q --no-steps", 0, "==> job 3 ");

    lab.run("job resume 3", 0, "job 4 fills trial 2 of `p-a`");
    stop_in_job(4, "sweep stop p-a");
    let trials = lab.json("sweep show p-a")["trials"].clone();
    assert_eq!([&trials[0]["job"], &trials[1]["job"]], [1, 4]);
}
