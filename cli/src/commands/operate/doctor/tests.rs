//! Findings for given facts.

use fleetune_agent::probe::{DriverSurvey, ProbeError};
use fleetune_agent::runner::trial::TrialError;
use fleetune_agent::trial_gpus::CudaDriver;
use fleetune_proto::health::{FREE_BYTES_MIN, FleetHealth, Problem, ProblemKind};
use fleetune_proto::members::{MemberId, MemberRole, MemberView, MembersView};
use fleetune_proto::routes::messages::LastBackup;
use fleetune_shared::stored_bytes::{StoredBytes, StoredKind};
use fleetune_shared::view::AgentView;
use fleetune_shared::{Availability, ByteSize};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::facts::{Fleet, LocalAgent, Machine, NoFleet, VERSION};
use super::finding::{Check, Finding, Status, merged};
use super::report::Report;
use super::{fleet, machine, trials};
use crate::Failure;
use crate::output::tests::views;
use crate::output::{Show, Style};
use crate::secrets::Secrets;

const DAY_MS: u64 = 86_400_000;
const NOW_MS: u64 = 20_000 * DAY_MS;

/// A fault, and the findings that it causes.
type Case<T> = (fn(&mut T), &'static str);

fn failure() -> Failure {
    Failure::new("io", "broken")
}

fn healthy() -> Fleet {
    let member = |id| MemberView {
        id: MemberId(id),
        address: format!("https://box-{id}:7070"),
        version: VERSION.into(),
        role: if id == 1 { MemberRole::Leader } else { MemberRole::Follower },
        reachable: true,
        lag: Some(0),
        blobs_missing: Some(0),
        problem: None,
    };
    let members = [1, 2, 3].map(member).into();
    let mut health =
        FleetHealth::from(MembersView { cluster: "c".into(), members, blobs_under_replicated: 0 });
    health.clock_ms = NOW_MS;
    for verdict in health.verdicts.values_mut() {
        (verdict.disk_bytes_free, verdict.clock_ahead_ms) = (Some(1 << 40), Some(0));
    }
    Fleet {
        address: "https://box-1:7070".into(),
        health,
        asked_ms: NOW_MS..=NOW_MS,
        user: Ok(None),
        certificate: Some(Ok(())),
        agents: Ok(vec![AgentView { version: VERSION.into(), ..views::agents().remove(0) }]),
        failing_autoscalers: Ok(Vec::new()),
        backup: Ok(LastBackup::At { taken_ms: NOW_MS - 7 * DAY_MS }),
        stored: None,
    }
}

fn health(fleet: &mut Fleet) -> &mut FleetHealth {
    &mut fleet.health
}

fn agent(fleet: &mut Fleet) -> &mut AgentView {
    &mut fleet.agents.as_mut().unwrap()[0]
}

fn report(fleet: &mut Fleet, kind: ProblemKind, disables: bool) {
    let verdict = health(fleet).verdicts.get_mut(&MemberId(2)).unwrap();
    verdict.problems.push(Problem::new(kind, "bad", disables));
}

/// Lists the findings that are not good, and asserts that each problem has a remedy.
fn summary(findings: &[Finding]) -> String {
    assert!(findings.iter().all(|it| it.status < Status::Warning || it.remedy.is_some()));
    let bad = findings.iter().filter(|it| it.status != Status::Ok);
    bad.map(|it| format!("{:?} {:?}", it.check, it.status)).collect::<Vec<_>>().join(", ")
}

#[test]
fn each_fault_of_a_fleet_gives_its_own_finding() {
    let cases: &[Case<Fleet>] = &[
        (|_| {}, ""),
        (
            |it| {
                health(it).view.members[1].reachable = false;
                report(it, ProblemKind::Silent, true);
            },
            "Coordinators Warning, Coordinators Error",
        ),
        (|it| report(it, ProblemKind::Disk, true), "Disks Error"),
        (|it| report(it, ProblemKind::Filling, false), "Disks Warning"),
        (|it| report(it, ProblemKind::Clock, false), "Clocks Warning"),
        (|it| report(it, ProblemKind::Version, false), "Versions Warning"),
        (|it| report(it, ProblemKind::Forked, true), "Coordinators Error"),
        (
            |it| health(it).view.members[0].role = MemberRole::Follower,
            "Coordinators Error, Versions Unchecked",
        ),
        (|it| health(it).view.blobs_under_replicated = 1, "Copies Warning"),
        (|it| health(it).view.members[1].blobs_missing = Some(3), "Copies Warning"),
        (|it| health(it).view.members[1].blobs_missing = None, "Copies Unchecked"),
        (|it| it.asked_ms = NOW_MS - 9_000..=NOW_MS + 9_000, ""),
        // The age of the backup goes by the fleet's clock.
        (|it| it.asked_ms = 2 * NOW_MS..=2 * NOW_MS, "Clocks Warning"),
        (|it| it.certificate = Some(Err(failure())), "Certificates Warning"),
        (|it| it.agents = Err(failure()), "Agents Error"),
        (|it| it.failing_autoscalers = Ok(vec!["the autoscaler `auto`".into()]), "Agents Warning"),
        (|it| it.failing_autoscalers = Err(failure()), "Agents Unchecked"),
        (|it| agent(it).connected = false, "Agents Warning"),
        (
            |it| {
                agent(it).connected = false;
                agent(it).temporary = true;
            },
            "",
        ),
        (|it| it.agents = Ok(Vec::new()), "Agents Warning"),
        (|it| agent(it).version = "0.3.0".into(), "Versions Warning"),
        (|it| agent(it).offer.availability = Availability::Paused, "Agents Warning"),
        (|it| agent(it).draining = true, "Agents Warning"),
        (
            |it| {
                let mut drained = agent(it).clone();
                drained.draining = true;
                it.agents.as_mut().unwrap().push(drained);
            },
            "",
        ),
        (
            |it| agent(it).offer.availability = Availability::DriverError { xid: 79 },
            "Agents Warning, Agents Warning",
        ),
        (|it| it.backup = Ok(LastBackup::At { taken_ms: NOW_MS - 9 * DAY_MS }), "Backup Warning"),
        (|it| it.backup = Ok(LastBackup::Never), "Backup Warning"),
    ];
    for (number, (fault, expected)) in cases.iter().enumerate() {
        let mut facts = healthy();
        fault(&mut facts);
        assert_eq!(summary(&fleet::judge(&Ok(facts), false)), *expected, "case {number}");
    }
}

#[test]
fn one_absent_agent_is_named_without_a_warning() {
    for (draining, temporary, named) in
        [(false, false, true), (true, false, false), (false, true, false)]
    {
        let mut facts = healthy();
        let mut absent = agent(&mut facts).clone();
        absent.connected = false;
        absent.draining = draining;
        absent.temporary = temporary;
        facts.agents.as_mut().unwrap().push(absent);
        let findings = fleet::judge(&Ok(facts), false);
        assert_eq!(summary(&findings), "");
        assert_eq!(findings.iter().any(|it| it.message.contains("connected; away: ")), named);
    }
}

#[test]
fn a_survivor_is_told_of_recovery_and_then_of_its_lost_files() {
    let mut facts = healthy();
    for member in &mut health(&mut facts).view.members[1..] {
        member.reachable = false;
    }
    assert!(fleet::judge(&Ok(facts), false)[0].remedy.as_ref().unwrap().contains("#recover"));
    let mut facts = healthy();
    health(&mut facts).view.members.truncate(1);
    health(&mut facts).view.members[0].blobs_missing = Some(2);
    assert_eq!(summary(&fleet::judge(&Ok(facts), false)), "Copies Error");
}

#[test]
fn the_remedy_for_another_protocol_is_an_upgrade() {
    let findings = fleet::judge(&Err(NoFleet::OtherProtocol(failure())), false);
    assert!(findings[0].remedy.as_ref().unwrap().starts_with("upgrade the older one"));
}

#[test]
fn without_a_fleet_one_finding_has_the_cause_and_the_rest_are_unchecked() {
    for (why, only_lends, cause) in [
        (NoFleet::Unreachable(failure()), false, "Coordinators Error"),
        (NoFleet::Unreachable(failure()), true, "Login Unchecked"),
        (NoFleet::Login(failure()), true, "Login Error"),
        (NoFleet::OtherProtocol(failure()), false, "Versions Error"),
    ] {
        let findings = fleet::judge(&Err(why), only_lends);
        assert_eq!(summary(&findings[..1]), cause);
        assert_eq!(summary(&findings[1..]).matches("Unchecked").count(), 8);
    }
}

#[test]
fn each_fault_of_a_machine_gives_its_own_finding() {
    fn driver(machine: &mut Machine) -> &mut DriverSurvey {
        machine.driver.as_mut().unwrap().get_or_insert_default()
    }
    let cases: &[Case<Machine>] = &[
        (|_| {}, ""),
        (|it| it.driver = Err(failure()), "Driver Error"),
        (|it| driver(it).flaw = Some("early"), "Driver Warning, Driver Warning"),
        (|it| driver(it).blind_spot = Some(("WSL2", "pause")), "Driver Warning, Driver Warning"),
        (|it| driver(it).gpus.push(Err(ProbeError::NoneVisible)), "Driver Error"),
        (|it| it.cuda = Err(failure()), "Driver Error"),
        (|it| it.cuda = Ok(CudaDriver::Missing), "Driver Unchecked"),
        (|it| it.cuda = Ok(CudaDriver::Hidden), "Driver Unchecked"),
        (
            |it| {
                driver(it).gpus.push(Ok(views::agents().remove(0).offer.gpu));
                it.cuda = Ok(CudaDriver::NoGpu);
            },
            "Driver Error",
        ),
        (|it| it.disks[0].1 = Ok(ByteSize(FREE_BYTES_MIN - 1)), "Disks Error"),
        (|it| it.filling.push("/data".into()), "Disks Warning"),
        (|it| it.disks[0].1 = Err(failure()), "Disks Unchecked"),
        (
            |it| {
                it.disks[0].1 = Err(failure());
                it.named_folder = Some(it.disks[0].0.clone());
            },
            "Disks Error",
        ),
        (
            |it| {
                it.cuda = Err(failure());
                it.agents.push(LocalAgent {
                    name: views::agents().remove(0).name,
                    address: "box-1:7070".into(),
                    admitted: Ok(()),
                    banned_kernels: Vec::new(),
                    computes_on_cpu: true,
                });
            },
            "Driver Warning",
        ),
    ];
    for (fault, expected) in cases {
        let mut facts = Machine {
            kernel: Err(failure()),
            driver: Ok(None),
            cuda: Ok(CudaDriver::Open(Vec::new())),
            agent_folders: Vec::new(),
            filling: Vec::new(),
            named_folder: None,
            disks: vec![("/data".into(), Ok(ByteSize(FREE_BYTES_MIN)))],
            set_aside: [].into(),
            agents: Vec::new(),
            unread: Vec::new(),
        };
        fault(&mut facts);
        assert_eq!(summary(&machine::judge(&facts)), *expected);
    }
}

#[test]
fn a_filling_disk_is_told_with_what_frees_the_most() {
    let mut stored = StoredBytes::default();
    stored.add("ann", StoredKind::Results, ByteSize(1 << 30));
    stored.add("ann", StoredKind::Pruned, ByteSize(6 << 30));
    let findings =
        fleet::judge(&Ok(Fleet { stored: Some(Ok(stored.clone())), ..healthy() }), false);
    let found = findings.iter().find(|it| it.status == Status::Warning).unwrap();
    assert!(found.message.ends_with("pruned 6.00 GiB, results 1.00 GiB"), "{found:?}");
    assert!(found.remedy.as_ref().unwrap().contains("--keep-pruned"), "{found:?}");

    stored.add("ann", StoredKind::Models, ByteSize(15 << 30));
    let findings = fleet::judge(&Ok(Fleet { stored: Some(Ok(stored)), ..healthy() }), false);
    let remedy = findings.into_iter().find_map(|it| it.remedy).unwrap();
    assert!(remedy.contains("--ended-before") && remedy.contains("--keep-pruned"), "{remedy}");
}

#[test]
fn no_folder_here_is_ok_while_the_disk_of_a_coordinator_fills() {
    let calls_it_ok = |facts| {
        let here = vec![Check::Disks.ok("9 GiB free").about("/data")];
        merged(here, fleet::judge(&Ok(facts), false)).iter().any(|it| it.message.contains("/data"))
    };
    assert!(calls_it_ok(healthy()));
    let mut facts = healthy();
    report(&mut facts, ProblemKind::Filling, false);
    assert!(!calls_it_ok(facts));
}

#[test]
fn only_a_trial_that_has_succeeded_is_ok() {
    let status = |tried, has_agent| trials::on_cpu(&tried, has_agent).status;
    assert_eq!(status(Ok(Ok(1)), false), Status::Ok);
    assert!(trials::on_cpu(&Ok(Ok(4)), true).message.contains("under Landlock 4 "));
    assert_eq!(status(Ok(Err("it runs macos")), false), Status::Warning);
    assert_eq!(status(Err(TrialError::Trainer("bad".into())), false), Status::Error);
    assert_eq!(status(Err(TrialError::Folder("bad".into())), false), Status::Unchecked);
    assert_eq!(status(Err(TrialError::Folder("bad".into())), true), Status::Error);
}

#[test]
fn a_terminal_gets_the_counts_and_then_the_worst_findings() {
    let brief = |findings| Report::new(findings, &Secrets::default()).brief(Style::PLAIN);
    let passed = Check::Program.ok("0.8.0");
    assert_eq!(
        brief(vec![passed.clone()]),
        "errors: 0, warnings: 0, unchecked: 0, ok: 1  (--verbose lists all)"
    );
    let full = Check::Disks.found(Status::Error, "full", "free some space");
    let text = brief(vec![passed, Check::Driver.blocked("no driver"), full]);
    let words = Vec::from_iter(text.lines().filter_map(|line| line.split_whitespace().next()));
    assert_eq!(words, ["errors:", "CHECK", "disks", "→", "driver"], "{text}");
}

#[test]
fn addresses_and_folders_stay_readable() {
    let secrets =
        Secrets::new([("TOKENIZERS_PARALLELISM".into(), "false".into())].into_iter(), "a:1");
    let text = "false: https://a:7070, http://[::1]:1/: fleetune-agent-desk in /data/hf_home";
    assert_eq!(secrets.hide(text), text);
    assert_eq!(secrets.hide("at https://ann:pw@a:1/x?y: no"), "at https://***@a:1/***: no");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(64) })]

    #[test]
    fn no_secret_survives(secret in "[0-9a-f]{32}", signs in "[!-~]{0,4}", before in "[ -~]{0,12}") {
        for form in [
            "https://ann:S%S@hub.example/x",
            "ann:S%S@box:7070",
            "https://hooks.example/services/S",
            "https://hooks.example?key=S",
            "\"fleetune-user-S-S\"",
            "hf_S",
        ] {
            let text = format!("{before} {}", form.replace('S', &secret).replace('%', &signs));
            prop_assert!(!Secrets::default().hide(&text).contains(&secret), "{text}");
        }
        let variables = [("WANDB_API_KEY".into(), secret.clone().into())];
        prop_assert_eq!(Secrets::new(variables.into_iter(), "").hide(&secret), "***");
    }
}
