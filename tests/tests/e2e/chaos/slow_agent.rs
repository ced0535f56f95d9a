//! One agent is slower than another with the same GPU model, because its trainer is frozen most of
//! the time. It has less memory, so the best fit alone would give it every job.

use std::time::{Duration, Instant};
use std::{fs, thread};

use fleetune_shared::JobId;
use fleetune_tests::{Sandbox, wait_until};

use super::{SAVE_STEPS, recipe, result, succeeded};
use crate::PROGRAM;

fn output(sandbox: &Sandbox, args: &[&str]) -> String {
    let output = sandbox.cli(args);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn summary(sandbox: &Sandbox, job: u64) -> String {
    sandbox.ask(async |client| client.explain(JobId(job)).await).summary
}

#[test]
#[ignore = "slow"]
fn a_fast_agent_gets_the_jobs_despite_a_stall_until_the_slow_one_is_tried_again() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let recipe = recipe(sandbox.folder());
    sandbox.start_agent("slow", "1GiB");
    let (slowed, begun) = (sandbox.submit(&recipe), Instant::now());
    let trainer = sandbox.freeze(slowed, SAVE_STEPS + 1);
    trainer.run_slowly_until(38);
    trainer.thaw();
    succeeded(&sandbox, slowed);
    let slow_time = begun.elapsed();

    // The first job of `fast` takes longer than that of `slow`, because one step stalls.
    sandbox.start_agent("fast", "2GiB");
    let stalled = sandbox.submit(&recipe);
    let trainer = sandbox.freeze(stalled, SAVE_STEPS + 1);
    thread::sleep(slow_time);
    trainer.thaw();
    assert_eq!(succeeded(&sandbox, stalled)["attempts"][0]["agent"], "fast");
    let shown = sandbox.json(&["agent", "show", "slow"]).unwrap();
    assert!(shown["now"]["relative_speed"].as_f64().is_some_and(|it| it < 1.0), "{shown:#}");

    for agent in ["fast", "fast", "fast", "slow"] {
        let job = succeeded(&sandbox, sandbox.submit(&recipe));
        assert_eq!(job["attempts"][0]["agent"], agent, "{job:#}");
    }
}

#[test]
#[ignore = "slow"]
fn a_job_moves_to_a_faster_agent_with_the_same_result_unless_moves_are_off() {
    const MOVE: &str = "from `slow` to `fast` to end about";
    const PERIOD: u64 = 20;
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_coordinator_with(&["--no-moves"], &[]);
    let recipe = recipe(sandbox.folder());
    let long = fs::read_to_string(&recipe).unwrap().replace(
        &format!("max_steps: 40\nsave_steps: {SAVE_STEPS}"),
        &format!("max_steps: 400\nsave_steps: {PERIOD}"),
    );
    fs::write(&recipe, long).unwrap();
    sandbox.start_agent("fast", "2GiB");
    let unmoved = result(&succeeded(&sandbox, sandbox.submit(&recipe)));
    output(&sandbox, &["agent", "pause", "fast"]);
    sandbox.start_agent("slow", "1GiB");

    // Most steps before the checkpoint `saved` are slow.
    let id = sandbox.submit(&recipe);
    let trainer = sandbox.freeze(id, PERIOD + 1);
    let saved = 3 * sandbox.wait_checkpoint(id) + PERIOD;
    trainer.run_slowly_until(saved + 1);
    sandbox.job_when(id, "to show its pace", |job| job.checkpoint_step >= Some(saved));

    output(&sandbox, &["agent", "resume", "fast"]);
    thread::sleep(Duration::from_secs(3));
    let why = summary(&sandbox, id);
    assert!(why.starts_with("running on `slow`") && why.contains("as fast, and idle"), "{why}");

    sandbox.start_coordinator();
    wait_until("the move", || summary(&sandbox, id).contains(MOVE));
    trainer.thaw();
    sandbox.job_when(id, "to arrive", |job| job.attempt.0 > 1);
    let trainer = sandbox.freeze(id, 1);
    let explanation = sandbox.json(&["job", "explain", &id.to_string()]).unwrap();
    let why = explanation["summary"].as_str().unwrap();
    assert!(why.contains(&format!("it has moved {MOVE}")), "{why}");
    trainer.thaw();

    let job = succeeded(&sandbox, id);
    assert_eq!(result(&job), unmoved);
    // Only an attempt that has failed uses a retry.
    let attempts = job["attempts"].as_array().unwrap().iter();
    let ends: Vec<_> =
        attempts.map(|it| ["agent", "end"].map(|key| it[key].as_str().unwrap())).collect();
    assert_eq!(ends, [["slow", "released"], ["fast", "finished"]]);
    let log = output(&sandbox, &["job", "logs", &id.to_string()]);
    assert_eq!(log.matches(&format!("the job moves {MOVE}")).count(), 1, "{log}");
    let (_, rest) = log.split_once("resuming from the checkpoint of step ").expect(&log);
    let resumed: u64 = rest.split(' ').next().unwrap().parse().unwrap();
    assert!(resumed > saved, "the steps after the last regular checkpoint are lost: {log}");
}
