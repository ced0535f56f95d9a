use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use fleetune_spec::RewardRequest;
use fleetune_test_support::in_child_process;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use super::{ask, assert_fails, externals, request};
use crate::{Externals, PYTHON_SCRIPT};

const REPLY: &str = r#"reply() { echo "{\"rewards\": [$1]}"; }"#;
/// Starts a child that stays, and writes its id to the file `pid`.
const LINGER: &str = "sleep 600 & echo $! > new; mv new pid";

fn shell(script: &str) -> Value {
    json!({"command": ["sh", "-c", format!("{REPLY}; {script}")]})
}

fn program(entry: &Value) -> (Externals, TempDir) {
    let folder = tempdir().unwrap();
    (externals(&json!([entry]), folder.path()), folder)
}

fn one_answer() -> RewardRequest {
    request(&["a"], &json!({}))
}

fn wait_for_the_end_of_the_child(folder: &Path) {
    let stat = format!("/proc/{}/stat", fs::read_to_string(folder.join("pid")).unwrap().trim());
    let started = Instant::now();
    while fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z ")) {
        assert!(started.elapsed() < Duration::from_secs(60), "the child lives on");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn one_process_serves_the_run_and_ends_with_its_children() {
    let (mut externals, folder) =
        program(&shell(&format!("{LINGER}; while read l; do n=$((n+1)); reply $n; done")));
    for call in [1.0, 2.0, 3.0] {
        // Each call may come from another thread.
        let scores =
            thread::scope(|scope| scope.spawn(|| ask(&mut externals, &one_answer())).join());
        assert_eq!(scores.unwrap(), Ok(vec![vec![Some(call)]]));
    }
    drop(externals);
    wait_for_the_end_of_the_child(folder.path());
}

#[test]
fn programs_end_with_a_process_that_drops_nothing() {
    let folder = tempdir().unwrap();
    let setting = format!("REWARD_FOLDER={}", folder.path().display());
    in_child_process(&[&setting], || {
        let list = json!([shell(&format!("{LINGER}; reply 1; wait"))]);
        let mut externals = externals(&list, env::var("REWARD_FOLDER").unwrap().as_ref());
        ask(&mut externals, &one_answer()).unwrap();
        std::mem::forget(externals);
    });
    if env::var_os("REWARD_FOLDER").is_none() {
        wait_for_the_end_of_the_child(folder.path());
    }
}

#[test]
fn programs_run_at_once_and_their_scores_keep_the_order() {
    let folder = tempdir().unwrap();
    let waits = shell("until [ -e go ]; do sleep 0.01; done; reply 1");
    let mut externals =
        externals(&json!([waits, "json", shell("touch go; reply null")]), folder.path());
    assert_eq!(ask(&mut externals, &one_answer()), Ok(vec![vec![Some(1.0)], vec![None]]));
}

#[test]
fn each_fault_is_an_error_with_its_cause() {
    for (script, cause) in [
        ("echo out of luck >&2; exit 3", "exit status: 3; its stderr ends with:\nout of luck"),
        ("true", "ended without a reply"),
        ("reply 1,2", "gave 2 scores for 1 answers"),
        ("reply NaN", "gave NaN"),
        ("reply -Infinity", "gave Infinity"),
        ("reply 1e300", "expected a finite number"),
        (r#"reply '"1"'"#, "expected a number or null"),
        ("echo loading", "replied `loading`, expected JSON"),
        (r#"echo '{"error": "no judge"}'"#, "failed with `no judge`"),
        ("cat /dev/zero", "more than 16 MiB"),
    ] {
        assert_fails(ask(&mut program(&shell(script)).0, &one_answer()), cause);
    }
    assert_fails(
        ask(&mut program(&json!({"command": ["./absent"]})).0, &one_answer()),
        "cannot start",
    );
}

#[test]
fn a_second_line_is_an_error() {
    let (mut externals, _folder) = program(&shell("while read l; do reply 1; reply 2; done"));
    let failed = (0..10_000).map(|_| ask(&mut externals, &one_answer())).find(Result::is_err);
    assert_fails(failed.unwrap(), "a second line");
}

#[test]
fn a_failure_ends_the_wait_for_other_rewards() {
    let list = json!([{"command": ["sleep", "600"], "timeout": "1h"}, shell("exit 1")]);
    let folder = tempdir().unwrap();
    assert_fails(ask(&mut externals(&list, folder.path()), &one_answer()), "`command_2`");
}

#[test]
fn full_pipes_block_nothing() {
    let large = request(&[&"a".repeat(100_000)], &json!({}));
    let noisy = shell("head -c 300000 /dev/zero >&2; head -n 1 > /dev/null; reply 1");
    assert_eq!(ask(&mut program(&noisy).0, &large), Ok(vec![vec![Some(1.0)]]));
    let deaf = json!({"command": ["sleep", "600"], "timeout": "100ms"});
    assert_fails(ask(&mut program(&deaf).0, &large), "no reply within 100ms");
}

#[test]
fn a_stopped_program_is_killed_and_starts_anew() {
    let script = format!("if [ -e pid ]; then reply 2; else {LINGER}; wait; fi");
    let (mut externals, folder) = program(&shell(&script));
    let stop = || folder.path().join("pid").exists();
    assert_eq!(externals.score(&one_answer(), &stop).unwrap(), None);
    wait_for_the_end_of_the_child(folder.path());
    assert_eq!(ask(&mut externals, &one_answer()), Ok(vec![vec![Some(2.0)]]));
}

#[test]
fn secrets_stay_out_of_the_environment() {
    in_child_process(&["FLEETUNE_TOKEN=1", "HF_TOKEN=2", "OTHER=3", "JUDGE_KEY=4"], || {
        let (externals, _folder) =
            program(&shell("reply $FLEETUNE_TOKEN$HF_TOKEN$OTHER$JUDGE_KEY"));
        let mut externals = externals.without_variables(|name| name == "OTHER");
        assert_eq!(ask(&mut externals, &one_answer()), Ok(vec![vec![Some(4.0)]]));
    });
}

#[test]
#[ignore = "needs Python"]
fn the_script_runs_functions_with_trls_signature() {
    const FUNCTIONS: &str = r#"
import asyncio, os
print("loading")
def short(completions, **kwargs):
    os.system("echo noise; cat")
    return [len(completions[0][0]["content"]), None]
async def full(prompts, completion_ids, trainer_state, log_metric, answer, completion_reply):
    await asyncio.sleep(0)
    log_metric("a", 1)
    return (trainer_state.global_step / trainer_state.max_steps, answer[1] == len(completion_ids))
def broken(completions, **kwargs):
    raise ValueError("no luck")
def needy(completions, label, **kwargs):
    return label
"#;
    let folder = tempdir().unwrap();
    fs::write(folder.path().join("reward.py"), PYTHON_SCRIPT).unwrap();
    fs::write(folder.path().join("mine.py"), FUNCTIONS).unwrap();
    let python = |targets: &[&str]| {
        let entry = |target| json!({"command": ["python3", "reward.py", target]});
        externals(&targets.iter().map(entry).collect(), folder.path())
    };
    let mut request = request(&["é\u{2028}\n", "b"], &json!({"answer": 2}));
    request.answers[0].prompt = json!([{"role": "user", "content": "question"}]);
    let mut working = python(&["mine.py:short", "mine:full"]);
    for _ in 0..2 {
        let expected = vec![vec![Some(3.0), None], vec![Some(0.3), Some(1.0)]];
        assert_eq!(ask(&mut working, &request), Ok(expected));
    }
    assert_fails(ask(&mut python(&["mine.py:broken"]), &request), "ValueError: no luck");
    assert_fails(ask(&mut python(&["mine.py:needy"]), &request), "no column `label`");
}
