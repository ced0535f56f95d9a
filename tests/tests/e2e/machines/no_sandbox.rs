//! Machines that lack a part of the sandbox work only for their own account.

use std::process::Output;
use std::{env, thread};

use fleetune_proto::tls::{Fingerprint, Token, TokenKind};
use fleetune_shared::view::JobPhase;
use fleetune_tests::Sandbox;
use nix::libc::{
    EINVAL, ENOSYS, EOPNOTSUPP, SYS_landlock_create_ruleset, SYS_seccomp, c_int, c_long,
};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use serde_json::json;

use crate::PROGRAM;
use crate::serving::recipe;

/// System call that fails, its error, and the words for that.
type Lack = (c_long, c_int, &'static str);

const LACKS: [Lack; 3] = [
    (SYS_landlock_create_ruleset, ENOSYS, "Landlock is not available"),
    (SYS_landlock_create_ruleset, EOPNOTSUPP, "Landlock is not available"),
    (SYS_seccomp, EINVAL, "seccomp fails"),
];

/// Runs `body` in a thread whose child processes have a kernel with this lack.
fn with<T: Send>((call, error, _): Lack, body: impl FnOnce() -> T + Send) -> T {
    let filtered = || {
        let (fail, arch) = (SeccompAction::Errno(error.unsigned_abs()), env::consts::ARCH);
        let calls = [(call, Vec::new())].into();
        let filter =
            SeccompFilter::new(calls, SeccompAction::Allow, fail, arch.try_into().unwrap());
        seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
        body()
    };
    thread::scope(|scope| scope.spawn(filtered).join().unwrap())
}

fn run(fleet: &Sandbox, line: &str) -> Output {
    fleet.cli(&Vec::from_iter(line.split(' ')))
}

/// Runs a command that must succeed or fail, and returns all that it prints.
#[track_caller]
fn said(fleet: &Sandbox, line: &str, succeeds: bool) -> String {
    let done = run(fleet, line);
    assert_eq!(done.status.success(), succeeds, "{line}: {done:?}");
    String::from_utf8([done.stdout, done.stderr].concat()).unwrap()
}

fn agent(fleet: &Sandbox) -> String {
    format!("agent --join {} --name desk --data-dir desk --device cpu --vram 1GiB", fleet.url())
}

fn submit(fleet: &Sandbox, flags: &str) {
    recipe(fleet.folder(), "A ship.", &json!({"max_steps": 1}));
    said(fleet, &format!("submit recipe.json{flags}"), true);
}

#[test]
fn the_owners_jobs_run_and_nobody_else_becomes_a_submitter() {
    for lack in [LACKS[0], LACKS[2]] {
        with(lack, || {
            let mut fleet = Sandbox::new(PROGRAM);
            fleet.start_agent("desk", "1GiB");
            submit(&fleet, "");
            assert_eq!(fleet.ended_job(1).phase, JobPhase::Succeeded);
            let clone = said(&fleet, "job clone 1 --set max_length=63 --dry-run", true);
            assert!(!clone.contains("could not finish"), "{clone}");

            let refusal = said(&fleet, "token create --user bob", false);
            assert!(refusal.contains("agent `desk` has no sandbox"), "{refusal}");
            said(&fleet, "token create --user bob --role viewer", true);
            let doctor = run(&fleet, "doctor --data-dir desk");
            let found = String::from_utf8_lossy(&doctor.stdout);
            assert!(found.contains("has no sandbox") && found.contains("only your own"), "{found}");
        });
    }
}

#[test]
fn no_agent_joins_and_no_file_is_parsed_while_another_user_can_submit_or_has_jobs() {
    with(LACKS[1], || {
        let mut fleet = Sandbox::new(PROGRAM);
        said(&fleet, "token create --user bob", true);
        submit(&fleet, " --user bob");
        let clone = said(&fleet, "job clone 1 --set max_length=63 --dry-run", true);
        assert!(clone.contains("no sandbox for other people's files"), "{clone}");
        let assert_refused = |fleet: &Sandbox| {
            let refusal = said(fleet, &agent(fleet), false);
            assert!(refusal.contains("which the jobs of `bob` need"), "{refusal}");
            assert!(refusal.contains(LACKS[1].2), "{refusal}");
        };
        assert_refused(&fleet);
        said(&fleet, "token revoke --user bob", true);
        assert_refused(&fleet);
        assert_eq!(fleet.show(1)["phase"], "queued");

        said(&fleet, "job cancel 1", true);
        said(&fleet, "job remove 1 --yes", true);
        fleet.start_agent("desk", "1GiB");
    });
}

#[test]
fn an_agent_refuses_to_join_with_a_token() {
    let fleet = Sandbox::new(PROGRAM);
    let token = Token::new(TokenKind::Agent, Fingerprint::of(b"another fleet"));
    let line = format!("{} --token {token}", agent(&fleet));
    for lack in LACKS {
        let refusal = with(lack, || said(&fleet, &line, false));
        assert!(refusal.contains(lack.2) && refusal.contains("use Linux with"), "{refusal}");
    }
}
