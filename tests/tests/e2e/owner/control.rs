//! Stopping, resuming and waiting for jobs, with real processes.

use std::{fs, thread};

use fleetune_tests::Sandbox;
use serde_json::Value;

use super::{STEP_FROZEN, recipe};
use crate::PROGRAM;

const STEPS: u32 = 100;

fn weights(job: &Value) -> &Value {
    let files = job["artifact"]["files"].as_array().unwrap();
    &files.iter().find(|file| file["name"] == "adapter_model.safetensors").unwrap()["blob"]
}

/// Runs a command that fails, and returns its exit status and its messages.
fn failure(sandbox: &Sandbox, line: &str) -> (i32, String) {
    let output = sandbox.cli(&line.split(' ').collect::<Vec<_>>());
    (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
#[ignore = "slow"]
fn a_stopped_job_has_a_result_and_resumes_as_an_undisturbed_one() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let path = recipe(&sandbox, STEPS);
    let text = fs::read_to_string(&path).unwrap().replace("batch_size: 4", "batch_size: 1");
    fs::write(&path, text.clone() + "test_split_size: 2\neval_steps: 5\n").unwrap();
    assert_eq!([&path; 3].map(|path| sandbox.submit(path)), [1, 2, 3]);
    assert_eq!(sandbox.json(&["job", "priority", "2-3", "-1"]).unwrap()[1]["priority"], -1);
    assert_eq!(failure(&sandbox, "job wait 1 --timeout 50ms").0, 124);
    assert!(failure(&sandbox, "job wait 1 9").1.contains("job 9 does not exist"));
    // A job that has not started gets its folder, but no event file yet.
    let queued = sandbox.json(&["job", "metrics", "1"]).unwrap();
    let events = fs::read_dir(sandbox.folder().join(queued["path"].as_str().unwrap()));
    assert_eq!(events.unwrap().count(), 0);
    let (status, message) = failure(&sandbox, "job stop 3 --wait");
    assert!(status == 1 && message.contains("job 3 has no saved step"), "{message}");

    sandbox.start_agent_with("desk", &["--vram", "1GiB", "--max-jobs-per-gpu", "1"], &[]);
    let trainer = sandbox.freeze(1, STEP_FROZEN);
    thread::scope(|scope| {
        scope.spawn(|| assert!(sandbox.json(&["job", "stop", "1", "--wait"]).is_some()));
        sandbox.job_when(1, "to be asked to stop", |job| job.stop.is_some());
        trainer.thaw();
    });
    let stopped = sandbox.wait_job(1);
    let (summary, best) = (&stopped["summary"], &stopped["summary"]["best"]);
    assert!(summary["steps"].as_u64().unwrap() < u64::from(STEPS), "{stopped:#}");
    assert_eq!(stopped["artifact"]["step"], best["step"]);
    assert_eq!(summary["eval_loss_last"].as_f64(), Some(best["value"].as_f64().unwrap()));

    fs::write(&path, text).unwrap();
    let (_, message) = failure(&sandbox, "submit short.yaml --resume 1");
    assert!(message.contains("checkpoint of job 1 cannot be resumed"), "{message}");
    assert_eq!(sandbox.json(&["job", "resume", "1"]).unwrap()["id"], 4);
    let ended = sandbox.json(&["job", "wait", "2", "4"]).unwrap();
    assert_eq!(weights(&ended[0]), weights(&ended[1]));
    assert_ne!(weights(&ended[0]), weights(&stopped));
}
