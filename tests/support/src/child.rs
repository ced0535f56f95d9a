//! Tests that need a process of their own: for its environment, namespaces or memory counters.

use std::process::Command;
use std::{env, thread};

/// Set in the child process.
const INSIDE: &str = "FLEETUNE_TEST_CHILD";
/// Printed by the child after the body. A process that runs no test also exits with status 0.
const FINISHED: &str = "the child process finished the test";

/// Starts the calling test again in a child process, and runs `body` only there.
///
/// `prefix` comes before the program as in a shell: `NAME=VALUE` pairs, then a wrapper such as
/// `unshare --net`. Panics unless `body` ran to its end.
pub fn in_child_process(prefix: &[&str], body: impl FnOnce()) {
    if env::var_os(INSIDE).is_some() {
        body();
        eprintln!("{FINISHED}");
        return;
    }
    let thread = thread::current();
    let test = thread.name().expect("the test harness names a thread after its test");
    let output = Command::new("env")
        .args(prefix)
        .arg(env::current_exe().expect("the test program"))
        .args(["--exact", test, "--include-ignored", "--nocapture"])
        .env(INSIDE, "1")
        .output()
        .expect("`env` runs");
    eprint!("{}", String::from_utf8_lossy(&output.stdout));
    let stderr = String::from_utf8_lossy(&output.stderr);
    eprint!("{stderr}");
    assert!(output.status.success(), "the child process failed with {}", output.status);
    assert!(stderr.contains(FINISHED), "the child process did not run {test}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_body_gets_the_environment() {
        in_child_process(&["COLOUR=red"], || assert_eq!(env::var("COLOUR").unwrap(), "red"));
    }

    #[test]
    #[should_panic(expected = "the child process failed")]
    fn a_panic_in_the_body_fails_the_test() {
        in_child_process(&[], || panic!("wrong result"));
    }

    #[test]
    #[should_panic(expected = "did not run")]
    fn a_child_that_runs_nothing_fails_the_test() {
        in_child_process(&["true"], || ());
    }
}
