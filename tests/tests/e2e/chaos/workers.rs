//! A training on three agents equals that of one, whatever happens to its workers, its lead and the coordinator.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_proto::Client;
use fleetune_shared::{JobId, StepMetrics};
use fleetune_tests::{Sandbox, demo_asset, reserved_address, wait_for, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::coordinators::Coordinators;
use super::machine::{Homes, until};
use super::succeeded;
use crate::PROGRAM;
use crate::small_model::small_model;

const AGENTS: [&str; 3] = ["one", "two", "three"];

fn recipe(folder: &Path, steps: u64, uses_idle_gpus: bool) -> PathBuf {
    let path = folder.join("pool.yaml");
    let text = format!(
        "model_name_or_path: {}\ndataset_name: {}\nr: 4\nmax_steps: {steps}\nsave_steps: 2\ndtype: float32\n\
         max_length: 128\nper_device_train_batch_size: 8\ngradient_accumulation_steps: 6\nlearning_rate: 1e-4\n\
         lr_scheduler_type: constant\nwarmup_steps: 0\nuse_idle_gpus: {uses_idle_gpus}\n",
        small_model().display(),
        demo_asset("data.jsonl").display()
    );
    fs::write(&path, text).expect("a recipe");
    path
}

fn steps(sandbox: &Sandbox, job: u64) -> Vec<StepMetrics> {
    sandbox.ask(async |client| client.metrics(JobId(job)).await)
}

/// Waits for a further step, with at least so many GPUs.
fn step_with(sandbox: &Sandbox, job: u64, gpus: f64) {
    let before = steps(sandbox, job).len();
    let has_them = |step: &StepMetrics| step.extra["gpus"] >= gpus;
    wait_until("a step on enough GPUs", || steps(sandbox, job).iter().skip(before).any(has_them));
}

fn start_agent(sandbox: &mut Sandbox, name: &str) {
    let share = reserved_address();
    sandbox.start_agent_with(
        name,
        &["--vram", "1GiB", "--max-jobs-per-gpu", "1", "--share", &share],
        &[],
    );
}

fn signal_trainer(sandbox: &Sandbox, agent: &str, signal: Signal) {
    let pid = wait_for("a trainer", || sandbox.trainers_of(agent).pop());
    kill(Pid::from_raw(pid), signal).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_training_on_several_agents_has_the_losses_of_one() {
    let mut sandbox = Sandbox::new(PROGRAM);
    start_agent(&mut sandbox, AGENTS[0]);
    let job = sandbox.submit(&recipe(sandbox.folder(), 100_000, true));
    step_with(&sandbox, job, 1.0);

    // A busy machine may make the job give a worker back, so each fault meets one that has just joined.
    start_agent(&mut sandbox, AGENTS[1]);
    step_with(&sandbox, job, 2.0);
    assert!(sandbox.json(&["job", "list"]).unwrap()[0]["gpu_speedup"].is_number());
    signal_trainer(&sandbox, AGENTS[1], Signal::SIGSTOP);
    step_with(&sandbox, job, 1.0);
    step_with(&sandbox, job, 1.0);
    start_agent(&mut sandbox, AGENTS[2]);
    step_with(&sandbox, job, 2.0);
    sandbox.kill_agent(AGENTS[1]);
    sandbox.kill_coordinator();
    sandbox.start_coordinator();
    step_with(&sandbox, job, 1.0);
    signal_trainer(&sandbox, AGENTS[0], Signal::SIGKILL);
    sandbox.job_when(job, "to have another lead", |job| job.attempt.0 == 2);
    start_agent(&mut sandbox, "four");
    step_with(&sandbox, job, 2.0);

    // Each waiting job gets an agent, and the number that follows.
    let others = [(); 2].map(|()| sandbox.submit(&recipe(sandbox.folder(), 2, false)));
    assert_eq!(others, [job + 1, job + 2]);
    for other in others {
        succeeded(&sandbox, other);
    }
    assert!(sandbox.cli(&["job", "stop", &job.to_string()]).status.success());
    let count = succeeded(&sandbox, job)["summary"]["steps"].as_u64().unwrap();
    let shown = String::from_utf8(sandbox.cli(&["job", "show", &job.to_string()]).stdout).unwrap();
    assert!(shown.contains("times as fast as one"), "{shown}");
    wait_until("all trainers to end", || sandbox.trainers().is_empty());

    let alone = sandbox.submit(&recipe(sandbox.folder(), count, false));
    succeeded(&sandbox, alone);
    let found = steps(&sandbox, job);
    assert!(found.len() as u64 > count / 2);
    assert_same_losses(&found, &steps(&sandbox, alone));
}

fn assert_same_losses(found: &[StepMetrics], expected: &[StepMetrics]) {
    for step in found {
        let of_one = &expected[step.step as usize - 1];
        assert_eq!(step.supervised_tokens, of_one.supervised_tokens);
        assert!((step.loss / of_one.loss - 1.0).abs() < 1e-4, "{step:?}, not {of_one:?}");
    }
}

/// Waits for a step after `after` that had workers. Returns all steps so far.
async fn until_divided(client: &Client, job: JobId, after: u64) -> Vec<StepMetrics> {
    until("a step on several GPUs", async || {
        let steps = client.metrics(job).await.map_err(|it| it.message)?;
        let is_divided = |it: &StepMetrics| it.step > after && it.extra["gpus"] > 1.0;
        if steps.iter().any(is_divided) { Ok(steps) } else { Err(format!("{:?}", steps.last())) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_gpus_of_one_process_train_together_through_a_change_of_leader() {
    let homes = Homes::new();
    let mut fleet = Coordinators::on_loopback(&homes).await;
    let leader = fleet.wait_until_whole().await;
    let (desk, other) = (homes.machine("desk"), fleet.others(&[leader])[0]);
    let (address, client) = (fleet.members[other].address.clone(), fleet.client(other));
    let agent = format!("agent --join {address} --device cpu --vram 1GiB --max-jobs-per-gpu 1");
    let submit = async |steps, uses_idle_gpus| {
        recipe(desk.home(), steps, uses_idle_gpus);
        let job = desk.json(&format!("--coordinator {address} submit pool.yaml")).await;
        JobId(job["id"].as_u64().unwrap())
    };
    let mut workstation = homes.machine("workstation");
    workstation.start(&format!("{agent} --name box --gpu 0,1"));
    let job = submit(100_000, true).await;
    let before = until_divided(&client, job, 0).await.last().unwrap().step;

    fleet.members[leader].machine.kill_9();
    fleet.wait_for_leader(&fleet.others(&[leader])).await;
    // A busy machine may have made the job give its worker back, and only the new leader can give it another.
    let mut later = homes.machine("later");
    later.start(&format!("{agent} --name later --share {}", reserved_address()));
    let joined = until("the new leader to assign a worker", async || {
        let agents = client.agents().await.map_err(|it| it.message)?;
        let has_joined = agents.iter().any(|it| it.name.as_str() == "later" && it.jobs == [job]);
        let steps = client.metrics(job).await.map_err(|it| it.message)?;
        steps.last().filter(|_| has_joined).map(|it| it.step).ok_or(format!("{agents:?}"))
    });
    let found = until_divided(&client, job, joined.await.max(before)).await;
    assert_eq!(client.job(job).await.unwrap().attempt.0, 1);

    desk.json(&format!("--coordinator {address} job cancel {job}")).await;
    let alone = submit(found.last().unwrap().step, false).await;
    desk.json(&format!("--coordinator {address} job wait {alone}")).await;
    assert_same_losses(&found, &client.metrics(alone).await.unwrap());
}
