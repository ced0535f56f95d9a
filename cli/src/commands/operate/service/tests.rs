//! Unit files for given options.

use std::fs;
use std::os::unix::fs::MetadataExt;

use super::files::{store_secrets, write};
use super::options::Part;
use super::scope::Scope;
use super::text::unit_file;
use super::unit::{Installer, Unit};
use crate::Failure;

fn installer(variables: &[(&str, &str)]) -> Installer {
    Installer {
        program: "/usr/bin/fleetune".into(),
        folder: "/srv/my work".into(),
        variables: variables.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
        host: "desk-3".into(),
        gpu_group: None,
    }
}

fn unit_in(scope: &Scope, part: Part, options: &str, by: &Installer) -> Result<Unit, Failure> {
    Unit::new(scope, part, options.split_whitespace().map(Into::into).collect(), by)
}

fn unit(part: Part, options: &str) -> Result<Unit, Failure> {
    unit_in(&Scope::System, part, options, &installer(&[]))
}

fn text(unit: &Unit) -> String {
    unit_file(unit, &installer(&[])).unwrap()
}

fn text_for_user(part: Part, options: &str) -> String {
    let scope = Scope::User { config: "/home/ann/.config/fleetune".into() };
    let variables = [("XDG_DATA_HOME", "/big"), ("PATH", "/venv/bin"), ("HF_TOKEN", "secret")];
    let installer = Installer { gpu_group: Some(44), ..installer(&variables) };
    unit_file(&unit_in(&scope, part, options, &installer).unwrap(), &installer).unwrap()
}

#[test]
fn a_join_token_is_in_no_unit_file() {
    let token = format!("fleetune-agent-{0}-{0}", "0123456789abcdef".repeat(2));
    let options = format!("--join gpu-box:7070 --token {token} --gpu 1 --name box-1");
    let unit = unit(Part::Agent, &options).unwrap();
    assert_eq!(unit.name, "fleetune-agent-box-1");
    assert!(!text(&unit).contains(&token));
    assert!(text(&unit).contains(
        "ExecStart=/usr/bin/fleetune agent --data-dir /var/lib/fleetune/agent-box-1 --join \
         gpu-box:7070 --gpu 1 --name box-1\nEnvironmentFile=-/etc/fleetune/fleetune-agent-box-1.env\n"
    ));
    assert_eq!(unit.secrets, format!("FLEETUNE_JOIN_TOKEN=\"{token}\"\n"));
    assert!(text_for_user(Part::Agent, &options).contains(
        "ExecStart=/usr/bin/fleetune agent --join gpu-box:7070 --gpu 1 --name box-1\n\
         EnvironmentFile=-/home/ann/.config/fleetune/fleetune-agent-box-1.env\n"
    ));
}

#[test]
fn an_agent_reaches_the_gpu_after_a_boot() {
    let text = |part, gpu_group, variables: &[_]| {
        let installer = Installer { gpu_group, ..installer(variables) };
        unit_file(&unit(part, "").unwrap(), &installer).unwrap()
    };
    let agent = text(Part::Agent, Some(44), &[]);
    assert!(agent.contains("\nExecStartPre=-+/bin/sh -c \"nvidia-smi -L; "));
    assert!(agent.contains("\nSupplementaryGroups=44\n"));
    let visible = text(Part::Agent, None, &[("CUDA_VISIBLE_DEVICES", "1, GPU-2,\nUser=root")]);
    assert!(visible.contains("\nEnvironment=CUDA_VISIBLE_DEVICES=1,GPU-2\n"), "{visible}");
    assert!(!text(Part::Agent, Some(0), &[]).contains("SupplementaryGroups"));
    let coordinator = text(Part::Coordinator, Some(44), &[]);
    assert!(!coordinator.contains("nvidia") && !coordinator.contains("SupplementaryGroups"));
}

#[test]
fn wrong_options_are_refused_before_anything_is_written() {
    assert!(unit(Part::Coordinator, "--listen 0.0.0.0:7070").is_ok());
    for (part, options) in [
        (Part::Coordinator, "--join gpu-box:7070"),
        (Part::Agent, "--vram ten"),
        (Part::Agent, "drain box"),
        (Part::Agent, "--allow-reward-command /home/owner/score"),
        (Part::Agent, "--allow-reward-host http://judge.example"),
        (Part::Coordinator, "gc"),
        (Part::Coordinator, "--hub-token-file"),
        (Part::Up, ""),
    ] {
        assert!(unit(part, options).is_err(), "{options}");
    }
}

#[test]
fn receivers_are_in_no_unit_file() {
    let options = "--notify https://a.example/$1 --keep-results 30d --notify=/bin/a\"b";
    let unit = unit(Part::Coordinator, options).unwrap();
    assert!(text(&unit).contains(
        "/coordinator --keep-results 30d\nEnvironmentFile=-/etc/fleetune/fleetune-coordinator.env\n"
    ));
    assert_eq!(unit.secrets, "FLEETUNE_NOTIFY=\"https://a.example/\\$1\n/bin/a\\\"b\"\n");
}

#[test]
fn a_service_keeps_the_tags_of_the_variable() {
    let by = installer(&[("FLEETUNE_KEEP_TAG", "paper,v2")]);
    let options = |part| unit_in(&Scope::System, part, "", &by).unwrap().options.concat();
    assert!(options(Part::Coordinator).contains("--keep-tag=paper,v2"));
    assert!(!options(Part::Agent).contains("--keep-tag"));
}

#[test]
fn secrets_replace_a_readable_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.env");
    write(&path, "old", 0o644).unwrap();
    store_secrets(&path, "new").unwrap();
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    store_secrets(&path, "").unwrap();
    assert!(!path.exists());
}

#[test]
fn systemd_reads_the_token_of_the_hub_for_the_service() {
    assert!(unit(Part::Coordinator, "--hub-token-file /root/t").is_err());
    let options = "--hub https://ann:secret@mirror.example --hub-token-file /root/t";
    let text = text(&unit(Part::Coordinator, options).unwrap());
    assert!(!text.contains("secret"), "{text}");
    assert!(text.contains(" --hub-token-file ${CREDENTIALS_DIRECTORY}/hub-token\n"), "{text}");
    assert!(text.contains("\nLoadCredential=hub-token:/root/t\n"), "{text}");
}

#[test]
fn only_the_folder_that_a_service_can_write_to_is_accepted() {
    let own = unit(Part::Agent, "--data-dir=/var/lib/fleetune/agent/").unwrap();
    assert_eq!(own, unit(Part::Agent, "").unwrap());
    let Failure::Error(report) = unit(Part::Coordinator, "--data-dir /data").unwrap_err() else {
        panic!()
    };
    assert!(report.hint.unwrap().contains("/var/lib/private/fleetune/coordinator"));
}

#[test]
fn a_service_of_a_user_has_no_setting_that_needs_root() {
    let text = text_for_user(Part::Up, "--data-dir=fleet --device cpu");
    for line in [
        "ConditionHost=desk-3",
        "ExecStart=/usr/bin/fleetune up --device cpu --data-dir \"/srv/my work/fleet\"",
        "Environment=XDG_DATA_HOME=/big",
        "WantedBy=default.target",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is missing from\n{text}");
    }
    for word in ["User=", "Groups=", "Protect", "ExecStartPre", "secret", "PATH", "Working"] {
        assert!(!text.contains(word), "{word} is in\n{text}");
    }
}

#[test]
fn reward_commands_of_a_user_keep_their_folder_and_search_path() {
    let text = text_for_user(Part::Agent, "--allow-reward-command /home/ann/score");
    assert!(text.contains("\nEnvironment=PATH=/venv/bin\nWorkingDirectory=/srv/my work\n"));
}

#[test]
#[ignore = "needs Python"]
fn a_service_finds_its_interpreter_and_may_trace_it() {
    assert!(text_for_user(Part::Up, "--allow-reward-python python3").contains("-python /"));
    let with = text(&unit(Part::Agent, "--allow-reward-python /usr/bin/python3").unwrap());
    assert!(with.contains("\nSystemCallFilter=ptrace\n") && with.contains("RestrictNamespaces"));
    assert!(!text(&unit(Part::Agent, "").unwrap()).contains("ptrace"));
    assert!(unit(Part::Agent, "--allow-reward-python /absent/python").is_err());
}

#[test]
fn each_service_is_confined_as_far_as_its_work_allows() {
    let units = [
        text(&unit(Part::Coordinator, "").unwrap()),
        text(&unit(Part::Agent, "").unwrap()),
        text(&unit(Part::Agent, "--allow-reward-command /bin/true").unwrap()),
        text_for_user(Part::Up, ""),
    ];
    for (settings, expected) in [
        ("CapabilityBoundingSet NoNewPrivileges", [true, true, true, false]),
        ("SystemCallFilter RestrictNamespaces", [true, true, false, false]),
        ("PrivateDevices ProtectClock ProtectProc", [true, false, false, false]),
        ("Nice CPUWeight", [false, true, true, true]),
        ("Slice", [false, true, true, false]),
        ("ProcSubset DeviceAllow MemoryDenyWriteExecute", [false; 4]),
    ] {
        for setting in settings.split(' ') {
            let found = units.each_ref().map(|text| text.contains(&format!("\n{setting}=")));
            assert_eq!(found, expected, "{setting}");
        }
    }
}
