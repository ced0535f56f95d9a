//! Users' own loops through the gateway's driver. `owner`, `chaos` and `secured_access` run the same
//! script through the owner's return, an election and the attempts of other users.

mod results;
pub(crate) mod script;

use std::fs;

use fleetune_gateway::driver::DriverError;
use fleetune_proto::serving::WINDOW_BYTES;
use fleetune_shared::SavedPath;
use fleetune_shared::loop_commands::{Command, Loss, Reply};
use fleetune_shared::view::JobPhase;
use fleetune_tests::{Sandbox, wait_until};
use serde_json::Value;

use crate::PROGRAM;
use script::{STEP, Script, Transcript, answer, row, sample, weights};

fn fleet() -> Sandbox {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    sandbox
}

pub(crate) fn begin(sandbox: &Sandbox, keys: &str) -> Script {
    sandbox.ask(async |client| Ok(Script::begin(client, "disturbed", keys).await))
}

fn wait<T>(sandbox: &Sandbox, future: impl Future<Output = T>) -> T {
    sandbox.ask(async |_| Ok(future.await))
}

/// Compares the end of a script with that of an undisturbed run.
pub(crate) fn assert_undisturbed(sandbox: &Sandbox, end: impl Future<Output = Transcript>) {
    let found = wait(sandbox, end);
    assert_eq!(found, sandbox.ask(async |client| Ok(Script::undisturbed(client).await)));
}

#[test]
fn an_agent_killed_between_backward_pass_and_step_changes_no_bit() {
    let mut sandbox = fleet();
    let script = begin(&sandbox, "");
    sandbox.kill_agent("desk");
    let end = script.end();
    sandbox.start_agent("desk", "1GiB");
    assert_undisturbed(&sandbox, end);
    assert_eq!(sandbox.show(1)["attempt"], 2);
}

#[test]
#[ignore = "slow"]
fn a_checkpoint_that_cannot_be_uploaded_is_made_again_by_another_attempt() {
    let mut sandbox = fleet();
    let script = begin(&sandbox, "idle_seconds: 3600");
    let outgoing = format!("/proc/{}/cwd/outgoing", sandbox.trainers()[0]);
    wait_until("the last upload to end", || fs::remove_dir(&outgoing).is_ok());
    fs::write(&outgoing, "not a folder").unwrap();
    sandbox.start_agent("rack", "1GiB");
    assert_undisturbed(&sandbox, script.end());
    assert_eq!(sandbox.show(1)["attempt"], 2);
}

#[test]
#[ignore = "slow"]
fn an_idle_loop_leaves_its_gpu_until_the_next_command() {
    let sandbox = fleet();
    let script = begin(&sandbox, "idle_seconds: 1");
    sandbox.job_when(1, "to be idle", |job| job.phase == JobPhase::Paused);
    wait_until("the trainer to leave", || sandbox.trainers().is_empty());
    assert_eq!(sandbox.json(&["job", "explain", "1"]).unwrap()["placed_on"], Value::Null);
    assert_undisturbed(&sandbox, script.end());
}

#[test]
#[ignore = "slow"]
fn a_vanished_gateway_leaves_the_last_weights_as_the_result() {
    let sandbox = fleet();
    let script = begin(&sandbox, "disconnect_seconds: 4");
    let (job, replies) = (script.driver.job(), wait(&sandbox, script.train_on()));
    drop(script);
    assert_eq!(sandbox.wait_job(job.0)["phase"], "succeeded");
    let weights = sandbox.ask(async |client| Ok(weights(client, job).await));
    assert_undisturbed(&sandbox, async { Transcript { replies, weights } });
}

#[test]
#[ignore = "slow"]
fn large_and_many_requests_are_answered_until_the_job_is_cancelled() {
    let sandbox = fleet();
    let Script { driver, snapshots: [first, second], .. } = begin(&sandbox, "");
    let forward = |rows| Command::Forward { rows, loss: Loss::CrossEntropy, backward: false };
    let large = driver.send(forward(vec![row(100, 64); 512]));
    let many = Vec::from_iter((0..300).map(|_| driver.sample(sample(first))));
    wait(&sandbox, async {
        let reply = answer(large).await;
        assert!(reply.encode().len() > WINDOW_BYTES);
        let Reply::Forward { logprobs, .. } = reply else { panic!("{reply:?}") };
        assert!(logprobs.len() == 512 && logprobs.iter().all(|row| *row == logprobs[0]));
        // The snapshot of a save precedes later commands, and a refused save takes none.
        let path: SavedPath = "tinker://1/sampler_weights/a".parse().unwrap();
        let save = || driver.save_with_snapshot(path.clone(), None, false);
        let (before, saved, _) = (driver.snapshot(), save(), driver.send(STEP));
        let samples = [answer(before).await, answer(saved).await].map(sample);
        let [before, saved] = samples.map(|sample| driver.sample(sample));
        assert_eq!(answer(before).await, answer(saved).await);
        assert!(save().await.unwrap_err().to_string().contains("exists"));
        answer(driver.snapshot()).await;
        assert!(matches!(driver.sample(sample(second)).await, Err(DriverError::Expired(_))));
        let expected = answer(driver.sample(sample(first))).await;
        for pending in many {
            assert_eq!(answer(pending).await, expected);
        }
    });
    sandbox.ask(async |client| client.cancel(driver.job()).await);
    wait_until("the trainer to leave", || sandbox.trainers().is_empty());
    let error = wait(&sandbox, driver.snapshot()).unwrap_err();
    assert!(matches!(&error, DriverError::Ended(why) if why.contains("cancelled")), "{error}");
}
