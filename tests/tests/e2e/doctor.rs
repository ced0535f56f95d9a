//! `fleetune doctor` with real processes.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use fleetune_stub_nvml::{ANSWERS, Answers, GpuAnswer, Stub};
use fleetune_test_support::stand_in_driver;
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
    // A real GPU of this machine stays out of the tests.
    command.env("CUDA_VISIBLE_DEVICES", "");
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

    /// Runs the command once, since each run trains.
    fn of_json(command: &mut Command) -> Self {
        let output = command.env("FLEETUNE_OUTPUT", "json").output().unwrap();
        let text = format!("{output:?}");
        let json = serde_json::from_slice(&output.stdout).expect(&text);
        Self { status: output.status.code().unwrap(), text, json, quiet: String::new() }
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
#[ignore = "slow"]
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
        let mut command = command(home, &url, &line);
        if !token.is_empty() {
            // Without a data folder nothing is trained, which saves time in these many runs.
            command.env("XDG_DATA_HOME", "/dev/null");
        }
        let found = Diagnosis::of(command.env("FLEETUNE_TOKEN", token));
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
    first.has("sandbox", "ok", "agent-desk: a trainer");
    assert!(first.status == 0 && first.quiet.ends_with("backup\n"), "{first:?}");
    let strict = doctor(home, "", "--strict --warn-disk-below 100000TiB");
    assert_eq!(strict.has("disks", "warning", "--cache-size").status, 1);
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
    assert_eq!(fs::read_dir(laptop).unwrap().count(), 0, "nothing is left behind");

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
#[ignore = "slow"]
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
        .has("sandbox", "ok", "published a result");
    doctor(&format!("ann:{PLANTED}@{silent}"), 9).has("driver", "error", "reboot");
    doctor(&format!("http://ann:{PLANTED},x@{silent}"), 0);
}

#[test]
#[cfg(target_os = "linux")]
fn a_trainer_that_cannot_store_its_files_is_an_error_and_leaves_nothing() {
    use nix::libc;
    use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

    let home = TempDir::new().unwrap();
    let mut doctor = command(home.path(), &unreachable_url(), "doctor --data-dir new/agent");
    // As on a broken network file system, no file can be flushed. Child processes inherit the filter.
    let on_broken_disk = move || {
        let filter = SeccompFilter::new(
            [(libc::SYS_fsync, Vec::new()), (libc::SYS_fdatasync, Vec::new())].into(),
            SeccompAction::Allow,
            SeccompAction::Errno(libc::EIO.unsigned_abs()),
            std::env::consts::ARCH.try_into().unwrap(),
        );
        seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
        Diagnosis::of_json(&mut doctor)
    };
    let found = std::thread::spawn(on_broken_disk).join().unwrap();
    found.has("sandbox", "error", "new/agent: a confined trainer fails");
    found.has("sandbox", "error", "Input/output error").has("sandbox", "error", "local disk");
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
}

#[test]
fn a_named_folder_that_cannot_be_read_is_an_error_and_no_other_is_tried() {
    let home = TempDir::new().unwrap();
    let line = "doctor --data-dir /dev/null/agent";
    let found = Diagnosis::of_json(&mut command(home.path(), &unreachable_url(), line));
    found.has("disks", "error", "/dev/null/agent").has(
        "sandbox",
        "unchecked",
        "no trainer was tried",
    );
}

#[test]
#[ignore = "needs a C++ compiler"]
fn an_idle_gpu_is_tried_and_a_busy_one_is_left_alone() {
    let home = TempDir::new().unwrap();
    let doctor = |gpus: Vec<GpuAnswer>, banned: &str| {
        let numbered = gpus.into_iter().enumerate();
        let gpus = numbered.map(|(at, gpu)| GpuAnswer { uuid: format!("GPU-{at}"), ..gpu });
        let stub = Stub::write(home.path(), &Answers { error: 0, gpus: gpus.collect() }).unwrap();
        let mut command = command(home.path(), &unreachable_url(), "doctor");
        command
            .env_remove("CUDA_VISIBLE_DEVICES")
            .env("FLEETUNE_NVML", fleetune_stub_nvml::library().unwrap())
            .env(ANSWERS, stub.answers())
            .env("LD_LIBRARY_PATH", stand_in_driver().parent().unwrap())
            .env("FLEETUNE_STAND_IN_DRY", "1")
            .env("FLEETUNE_BANNED_KERNELS", banned);
        Diagnosis::of_json(&mut command)
    };
    // No process of this machine has these numbers, so the names come from the driver.
    let used_by = |name, pid, bytes| GpuAnswer::rtx_3080().with(name, pid, bytes);
    let gpus = vec![
        used_by("Xorg", 9_000_001, 900 << 20),
        used_by("fleetune", 9_000_002, 600 << 20),
        used_by("python", 9_000_003, 6 << 30),
        used_by("", 9_000_004, 600 << 20),
        GpuAnswer { utilization: 90, ..GpuAnswer::rtx_3080() },
    ];
    doctor(gpus, "")
        .has("driver", "ok", "the CUDA driver opens")
        .has("driver", "ok", "GPU 0 (")
        .has("driver", "unchecked", "of Fleetune uses it")
        .has("driver", "unchecked", "of its memory is in use")
        .has("driver", "unchecked", "process 9000004 computes on it")
        .has("driver", "unchecked", "load is 90 %");
    doctor(vec![GpuAnswer::rtx_3080()], "adamw").has("sandbox", "ok", "published a result").has(
        "driver",
        "error",
        "needs the kernel `adamw`",
    );
}
