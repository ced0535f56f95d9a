//! `fleetune doctor` with real processes.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use fleetune_stub_nvml::{ANSWERS, Answers, GpuAnswer, Stub};
use fleetune_tests::{Process, command_at_home, reserved_address, unreachable_url};
use serde_json::Value;
use tempfile::TempDir;

use crate::PROGRAM;

/// Part of every secret that the tests choose themselves.
const PLANTED: &str = "pl4nted";

fn command(home: &Path, address: &str, line: &str) -> Command {
    let mut command = command_at_home(PROGRAM, home);
    command.args(line.split_whitespace()).env("FLEETUNE_COORDINATOR", address);
    command.env("HF_TOKEN", format!("hf_{PLANTED}"));
    command
}

/// Output of one command in all modes.
#[derive(Debug)]
struct Diagnosis {
    status: i32,
    /// Everything on stdout and stderr.
    text: String,
    json: Value,
    quiet: String,
}

impl Diagnosis {
    fn of(command: &mut Command) -> Self {
        let outputs = ["table", "json", "quiet"]
            .map(|mode| command.env("FLEETUNE_OUTPUT", mode).output().unwrap());
        let text = format!("{outputs:?}");
        assert!(!text.contains(PLANTED), "{text}");
        let [table, json, quiet] = outputs;
        assert_eq!([json.status, quiet.status], [table.status; 2]);
        let json = serde_json::from_slice(&json.stdout).expect(&text);
        let quiet = String::from_utf8(quiet.stdout).unwrap();
        Self { status: table.status.code().unwrap(), text, json, quiet }
    }

    #[track_caller]
    fn has(&self, check: &str, status: &str, words: &str) -> &Self {
        let matches = |it: &Value| {
            it["check"] == check && it["status"] == status && it.to_string().contains(words)
        };
        assert!(self.json["findings"].as_array().unwrap().iter().any(matches), "{:#}", self.json);
        self
    }
}

#[test]
fn every_role_gets_a_diagnosis_without_secrets() {
    let (home, laptop) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (home, laptop, listen) = (home.path(), laptop.path(), reserved_address());
    let (url, dead) = (format!("https://{listen}"), unreachable_url());
    let start =
        |log, line: String| Process::spawn(&mut command(home, &url, &line), home.join(log)).ready();
    let admin = |line: &str| {
        let output = command(home, &url, line).args(["--output", "quiet"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    fs::write(home.join("hub-token"), format!("hf_{PLANTED}")).unwrap();
    let (listen, hub) =
        (listen.replace("127.0.0.1", "0.0.0.0"), dead.replace("//", &format!("//ann:{PLANTED}@")));
    let options = format!("--notify {dead}/{PLANTED} --hub {hub} --hub-token-file hub-token");
    let _coordinator = start("coordinator.log", format!("coordinator --listen {listen} {options}"));
    let join = admin("token create --agent");
    let _agent =
        start("agent.log", format!("agent --name desk --device cpu --vram 2GiB --token {join}"));
    let doctor = |home, token: &str, options: &str| {
        let line = format!("doctor --timeout 1m {options}");
        let found = Diagnosis::of(command(home, &url, &line).env("FLEETUNE_TOKEN", token));
        // The secret of any token, also of the admin's login, is 32 hexadecimal digits.
        assert!(
            found.text.split(|c: char| !c.is_ascii_hexdigit()).all(|it| it.len() < 32),
            "{found:?}"
        );
        found
    };

    let first = doctor(home, "", "");
    first.has("backup", "warning", "coordinator backup").has(
        "agents",
        "ok",
        "desk on this machine",
    );
    assert!(first.status == 0 && first.quiet.ends_with("backup\n"), "{first:?}");
    assert_eq!(doctor(home, "", "--strict").status, 1);
    admin("coordinator backup copy");
    for role in ["viewer", "submitter", "admin"] {
        let token = admin(&format!("token create --user a-{role} --role {role}"));
        let found = doctor(laptop, &token, "");
        assert_eq!(found.has("login", "ok", role).has("disks", "ok", "coordinator").status, 0);
        for check in ["coordinators", "certificates", "versions", "clocks", "copies", "backup"] {
            found.has(check, "ok", "");
        }
        admin(&format!("token revoke --user a-{role}"));
        assert_eq!(doctor(laptop, &token, "").has("login", "error", "").status, 1);
    }
    doctor(laptop, "", "").has("login", "error", "no login");
    doctor(laptop, PLANTED, "").has("login", "error", "FLEETUNE_TOKEN");
    assert_eq!(fs::read_dir(laptop).unwrap().count(), 0, "nothing is written");

    // The parser's error quotes the content of this file.
    fs::create_dir_all(laptop.join(".config/fleetune")).unwrap();
    fs::write(
        laptop.join(".config/fleetune/login.json"),
        format!("\"{join} {dead}/{PLANTED} hf_{PLANTED}\""),
    )
    .unwrap();
    doctor(laptop, "", "").has("login", "error", "login.json").has("login", "error", "***");
}

#[test]
fn a_machine_is_checked_without_a_coordinator() {
    let (home, silent) = (TempDir::new().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (home, silent) = (home.path(), silent.local_addr().unwrap());
    let doctor = |address: &str, error| {
        let stub =
            Stub::write(home, &Answers { error, gpus: vec![GpuAnswer::rtx_3080()] }).unwrap();
        let mut command = command(home, address, "doctor --timeout 1s");
        command.env("FLEETUNE_NVML", fleetune_stub_nvml::library().unwrap());
        let found = Diagnosis::of(command.env(ANSWERS, stub.answers()));
        assert_eq!(found.has("backup", "unchecked", "").status, 1);
        found
    };
    doctor(&format!("http://ann:{PLANTED}@{silent}"), 0)
        .has("coordinators", "error", "no answer")
        .has("driver", "ok", "RTX 3080");
    doctor(&format!("ann:{PLANTED}@{silent}"), 9).has("driver", "error", "reboot");
    doctor(&format!("http://ann:{PLANTED},x@{silent}"), 0);
}
