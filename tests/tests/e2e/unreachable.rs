//! An agent that cannot reach its coordinator says why and keeps trying. One that could run no job ends.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::thread;

use fleetune_tests::{Process, command, reserved_address};

use crate::PROGRAM;

/// Starts an agent for `address`. Returns its first warning.
fn warned(address: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("new/agent");
    let mut agent = command(PROGRAM)
        .args(["agent", "--join", address, "--device", "cpu", "--vram", "1GiB", "--data-dir"])
        .arg(&data)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(agent.stderr.take().unwrap()).lines();
    let warning = lines.map_while(Result::ok).find(|line| line.contains("WARN"));
    assert!(agent.try_wait().unwrap().is_none(), "the agent gave up");
    agent.kill().unwrap();
    agent.wait().unwrap();
    let mode = data.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700, "other users can read the data folder");
    warning.unwrap_or_default()
}

#[test]
fn agent_reports_why_the_coordinator_is_unreachable() {
    // The system accepts connections for a listener that never looks at them.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap().to_string();
    let cases = [(reserved_address(), "nothing listens there"), (silent, "does not answer")];
    let agents = cases.map(|(address, why)| (why, thread::spawn(move || warned(&address))));
    for (why, agent) in agents {
        let warning = agent.join().unwrap();
        assert!(warning.contains(why), "{why}: {warning}");
    }
}

#[test]
fn an_agent_refuses_a_setting_that_would_fail_every_job() {
    let (folder, address) = (tempfile::tempdir().unwrap(), reserved_address());
    let mut agent = command(PROGRAM);
    agent.args(["agent", "--join", &address, "--device", "cpu", "--vram", "1GiB", "--data-dir"]);
    agent.arg(folder.path().join("agent")).env("FLEETUNE_MAX_CPU_ISA", "avx");
    let mut agent = Process::spawn(&mut agent, folder.path().join("log"));
    assert!(!agent.wait().success());
    assert!(agent.output().contains("is `avx`, expected avx2 or native"), "{}", agent.output());
}
