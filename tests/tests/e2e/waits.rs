//! Commands that wait or follow, while the coordinator is down or does not answer.

use fleetune_proto::documented_limits::RECONNECT_PERIOD;
use fleetune_tests::{Process, Sandbox, command, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::PROGRAM;
use crate::sweeps::commands::Lab;

/// Starts a command in the sandbox's folder, and does not wait for its end.
pub(crate) fn start_command(sandbox: &Sandbox, line: &str) -> Process {
    let mut program = command(PROGRAM);
    program.args(line.split(' ')).current_dir(sandbox.folder());
    program.env("FLEETUNE_COORDINATOR", sandbox.url());
    program.env("XDG_CACHE_HOME", sandbox.folder().join("cache"));
    Process::spawn(&mut program, sandbox.folder().join(format!("{line}.log")))
}

/// Returns a fleet without agents. Job 1 is named `p-a`, as is the sweep of the pipeline `p`, whose
/// trial is job 2.
fn fleet_with_queued_work() -> Lab {
    let lab = Lab(Sandbox::new(PROGRAM));
    lab.recipe("j", &json!({"max_steps": 1}));
    lab.recipe("s", &json!({"max_steps": 1, "sweep": {"parameters": {"r": [2]}}}));
    lab.write("p.yaml", "name: p\nstages: {a: {sweep: s.yaml}}");
    for line in ["submit j.yaml --name p-a", "pipeline p.yaml"] {
        lab.json(line);
    }
    lab.0.wait_submitted(2);
    lab
}

/// Starts a command, and waits until it has printed `sign`, which shows that it was answered.
fn answered(lab: &Lab, (line, sign): (&str, &str)) -> Process {
    let process = start_command(&lab.0, line);
    wait_until(line, || {
        let output = process.output();
        assert!(!output.contains("error:"), "{line}: {output}");
        output.contains(sign)
    });
    process
}

/// Returns the seconds that the latest line about the coordinator names.
fn seconds_waited(output: &str) -> Option<u64> {
    let (_, rest) = output.rsplit_once("waiting for the coordinator (")?;
    rest.split_once(" s)")?.0.parse().ok()
}

fn signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid.cast_signed()), signal).unwrap();
}

#[test]
#[ignore = "slow"]
fn waits_outlast_a_reboot_of_the_coordinator() {
    let mut lab = fleet_with_queued_work();
    // A name with two meanings gets a note, where a command would print nothing.
    let commands = [
        ("job wait p-a", "means"),
        ("job logs p-a --follow", "means"),
        ("job metrics p-a --format json --follow", "means"),
        ("sweep wait p-a --timeout 2h", "queued"),
        ("pipeline wait p", "submitted"),
        ("submit j.yaml --wait", "waits"),
        ("sweep s.yaml --follow", "queued"),
    ];
    let mut waits = commands.map(|command| answered(&lab, command));
    lab.0.kill_coordinator();
    for wait in &waits {
        wait_until("more than the retries of a request", || {
            let output = wait.output();
            assert!(!output.contains("error:"), "{output}");
            seconds_waited(&output) > Some(RECONNECT_PERIOD.as_secs())
        });
    }
    lab.0.start_coordinator();
    lab.0.start_agent("desk", "64MiB");
    for wait in &mut waits {
        assert!(wait.wait().success(), "{}", wait.output());
    }
}

#[test]
#[ignore = "slow"]
fn waits_end_at_their_timeout_and_cancel_nothing() {
    let lab = fleet_with_queued_work();
    let (jobs, sweep) = ("not all jobs have ended", "the sweep has not ended");
    let pipeline = "the pipeline has not ended";
    for line in ["submit j.yaml", "job cancel 3"] {
        lab.json(line);
    }
    for (line, unmet) in [
        ("job wait 1", jobs),
        ("job logs 1 --follow", "job 1 has not ended"),
        ("job metrics 1 --format json --follow", jobs),
        ("job list --watch", "the command has not ended"),
        ("submit j.yaml --wait", "job 4 has not ended"),
        ("job clone 1 --follow", "job 5 has not ended"),
        ("job retry 3 --wait", jobs),
        ("sweep s.yaml --wait", sweep),
        ("sweep logs p-a --follow", sweep),
        ("pipeline logs p --follow", pipeline),
        ("pipeline p.yaml --name q --follow", pipeline),
    ] {
        lab.run(&format!("{line} --timeout 1s"), 124, &format!("{unmet} within --timeout"));
    }
    lab.run("loop --timeout 1s true", 2, "a loop takes no --timeout");
    let listed = lab.json("job list --phase cancelled");
    assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
}

#[test]
#[ignore = "slow"]
fn ctrl_c_ends_a_wait_during_a_request() {
    let lab = fleet_with_queued_work();
    let commands = [
        ("sweep wait p-a", "queued"),
        ("pipeline wait p --timeout 2h", "submitted"),
        ("sweep s.yaml --wait", "queued"),
    ];
    let mut waits = commands.map(|command| answered(&lab, command));
    signal(lab.0.coordinator_pid(), Signal::SIGSTOP);
    for wait in &mut waits {
        wait_until("a request without an answer", || seconds_waited(&wait.output()).is_some());
        signal(wait.id(), Signal::SIGINT);
        assert_eq!(wait.wait().code(), Some(130), "{}", wait.output());
        assert!(wait.output().contains(" continues, see `fleetune "), "{}", wait.output());
    }
}
