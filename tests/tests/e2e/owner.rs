//! Priority of a GPU's owner, with real processes and a stub of the driver.
//!
//! The agent `desk` is a workstation that its owner uses. The agent `rack` has another GPU and
//! takes over the job.

mod container;
mod control;
mod limits;
mod loops;
mod rewards;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod tools;

use std::fs;
use std::path::PathBuf;

use fleetune_shared::view::{JobPhase, JobView};
use fleetune_stub_nvml::{ANSWERS, Answers, GpuAnswer, Stub};
use fleetune_tests::{FrozenTrainer, Sandbox, demo_asset, wait_until};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::small_model::small_model;

/// A grace period beyond the timeout of waits: a trainer that is gone by then left by itself.
const LONG_GRACE: &str = "1h";
const GIB: u64 = 1 << 30;
/// Steps of a short job.
const STEPS: u32 = 40;
/// First step after a checkpoint.
const STEP_FROZEN: u64 = 6;
/// Steps of a job that does not end during a test.
const ENDLESS: u32 = 1_000_000;

/// Fleet of one workstation, on which a job has a checkpoint and a frozen trainer.
struct Scenario {
    sandbox: Sandbox,
    desk: Stub,
    job: u64,
    trainer: FrozenTrainer,
}

fn machine(gpu: GpuAnswer) -> Answers {
    Answers { gpus: vec![gpu], ..Answers::default() }
}

/// Starts the agent `desk`, and returns the stub of its driver.
fn start_desk(sandbox: &mut Sandbox, options: &[&str]) -> Stub {
    let desk = Stub::write(sandbox.folder(), &machine(GpuAnswer::rtx_3080())).unwrap();
    let library = fleetune_stub_nvml::library().unwrap().display().to_string();
    let answers = desk.answers().display().to_string();
    let driver = [("FLEETUNE_NVML", &library[..]), (ANSWERS, &answers), ("TZ", "UTC")];
    sandbox.start_agent_with("desk", options, &driver);
    desk
}

/// Returns an agent's entry in `fleetune agent list` once it is in the given state.
fn agent_in_state(sandbox: &Sandbox, name: &str, state: &str) -> Value {
    sandbox.agent_when(name, &format!("to be {state}"), |agent| {
        json!(agent.offer.availability)["state"] == state
    });
    assert_state(sandbox, name, state)
}

/// Returns an agent, which must be in `state` now.
fn assert_state(sandbox: &Sandbox, name: &str, state: &str) -> Value {
    let agents = sandbox.json(&["agents"]).unwrap();
    let agent = agents.as_array().unwrap().iter().find(|agent| agent["name"] == name).unwrap();
    assert_eq!(agent["offer"]["availability"]["state"], state);
    agent.clone()
}

impl Scenario {
    fn begin(options: &[&str], steps: u32) -> Self {
        Self::begin_before(Timestamp::MAX, options, steps).expect("a trainer")
    }

    /// Returns `None` if the trainer is not frozen before `end`.
    fn begin_before(end: Timestamp, options: &[&str], steps: u32) -> Option<Self> {
        let mut sandbox = Sandbox::new(PROGRAM);
        let desk = start_desk(&mut sandbox, options);
        let job = sandbox.submit(&recipe(&sandbox, steps));
        let trainer = sandbox.freeze_unless(job, STEP_FROZEN, || Timestamp::now() > end)?;
        Some(Self { sandbox, desk, job, trainer })
    }

    fn see(&self, gpu: GpuAnswer) {
        self.desk.answer(&machine(gpu)).unwrap();
    }

    fn rack(&mut self) {
        self.sandbox.start_agent("rack", "4GiB");
    }

    fn desk_is(&self, state: &str) {
        agent_in_state(&self.sandbox, "desk", state);
    }

    /// Lets the trainer continue, and waits until it has left the desk.
    fn given_back(&self) {
        self.trainer.thaw();
        self.trainer_is_gone();
    }

    fn trainer_is_gone(&self) {
        wait_until("the trainer to leave", || self.sandbox.trainers_of("desk").is_empty());
    }

    /// Returns the reason why the last attempt ended without a result.
    fn why(&self) -> String {
        self.sandbox.job_when(self.job, "to be given back", |job| job.failure.is_some());
        self.sandbox.show(self.job)["failure"]["message"].as_str().unwrap().to_owned()
    }

    /// Returns why the job waits, once it does.
    fn explain(&self) -> String {
        self.sandbox.job_when(self.job, "to wait", |job| job.phase == JobPhase::Queued);
        let explained = self.sandbox.json(&["job", "explain", &self.job.to_string()]).unwrap();
        explained["summary"].as_str().unwrap().to_owned()
    }

    /// Waits until the job has resumed in this attempt on this agent and has done further steps.
    fn goes_on(&self, agent: &str, attempt: u64) {
        let at = |job: &JobView| job.latest.as_ref().map(|latest| latest.step);
        let before =
            at(&self.sandbox.job_when(self.job, "to have a step", |job| at(job).is_some()));
        self.sandbox.job_when(self.job, "to do more steps", |job| {
            u64::from(job.attempt.0) >= attempt && at(job) > before
        });
        let job = self.sandbox.show(self.job);
        assert!(job["agent"] == agent && job["attempt"] == attempt, "{job:#}");
    }

    /// Waits until the job has succeeded in this attempt on this agent.
    fn succeeds(&self, agent: &str, attempt: u64) {
        let job = self.sandbox.wait_job(self.job);
        assert_eq!(job["phase"], "succeeded", "{job:#}");
        assert_eq!((&job["agent"], job["attempt"].as_u64()), (&agent.into(), Some(attempt)));
        assert_eq!(job["summary"]["steps"], STEPS, "{job:#}");
    }
}

fn recipe(sandbox: &Sandbox, steps: u32) -> PathBuf {
    let path = sandbox.folder().join("short.yaml");
    let text = format!(
        "name: short\nmodel_name_or_path: {}\ndataset_name: {}\nr: 4\nmax_steps: {steps}\nsave_steps: 5\n\
         max_length: 64\nper_device_train_batch_size: 4\nlearning_rate: 3e-3\n",
        small_model().display(),
        demo_asset("data.jsonl").display()
    );
    fs::write(&path, text).expect("a recipe");
    path
}

fn blender() -> GpuAnswer {
    GpuAnswer::rtx_3080().with("/usr/bin/blender", 4_190_000, 6 * GIB)
}

#[test]
#[ignore = "slow"]
fn returning_owner_gets_the_gpu_and_the_job_migrates() {
    let mut scenario =
        Scenario::begin(&["--idle-after", "1s", "--yield-within", LONG_GRACE], STEPS);
    scenario.see(blender());
    scenario.desk_is("owner");
    scenario.given_back();
    assert_eq!(scenario.why(), "its owner uses it: blender, 6.00 GiB");
    assert_eq!(
        scenario.explain(),
        "`desk` is large enough but is unavailable (its owner uses it: blender, 6.00 GiB); if you are its owner, restart \
         `up` or the agent with --owner-first off"
    );
    scenario.rack();
    scenario.succeeds("rack", 2);
    // The desk becomes available again once its owner has been inactive for long enough.
    scenario.see(GpuAnswer::rtx_3080());
    scenario.desk_is("available");
}

#[test]
fn the_gpu_is_given_back_while_the_coordinator_is_away() {
    let mut scenario = Scenario::begin(&["--yield-within", LONG_GRACE], ENDLESS);
    scenario.sandbox.kill_coordinator();
    scenario.see(blender());
    scenario.given_back();
    scenario.sandbox.start_coordinator();
    scenario.rack();
    scenario.goes_on("rack", 2);
}

#[test]
#[ignore = "slow"]
fn a_window_closes() {
    let time =
        |second: i64| Timestamp::from_second(second).unwrap().strftime("%H:%M:%S").to_string();
    let open_for = |seconds: i64| {
        let closes = Timestamp::now().as_second() + seconds;
        let hours = format!("{}-{}", time(closes - 3600), time(closes));
        let closes = Timestamp::from_second(closes).unwrap();
        Some((Scenario::begin_before(closes, &["--available", &hours], ENDLESS)?, hours))
    };
    // A busy machine needs a longer window to start the job.
    let (mut scenario, hours) = [4, 16, 64, 256].into_iter().find_map(open_for).expect("a start");
    scenario.desk_is("off_hours");
    scenario.given_back();
    let why = scenario.explain();
    assert!(why.contains(&format!("available {hours}; next in 2")), "{why}");
    scenario.rack();
    scenario.goes_on("rack", 2);
}

#[test]
fn a_trainer_that_does_not_leave_in_time_is_ended_and_its_last_checkpoint_counts() {
    let mut scenario =
        Scenario::begin(&["--max-temperature", "85", "--yield-within", "0s"], ENDLESS);
    scenario.see(GpuAnswer { celsius: Some(87), ..GpuAnswer::rtx_3080() });
    scenario.trainer_is_gone();
    assert_eq!(scenario.why(), "too hot: 87 °C, limit 85 °C; its checkpoint was not ready in time");
    scenario.rack();
    scenario.goes_on("rack", 2);
}

#[test]
#[ignore = "slow"]
fn a_driver_error_drains_the_gpu() {
    let scenario = Scenario::begin(&[], STEPS);
    scenario.see(GpuAnswer { xid: Some(48), ..GpuAnswer::rtx_3080() });
    scenario.desk_is("driver_error");
    scenario.trainer.thaw();
    scenario.succeeds("desk", 1);
    let next =
        Scenario { job: scenario.sandbox.submit(&recipe(&scenario.sandbox, STEPS)), ..scenario };
    assert_eq!(
        next.explain(),
        "`desk` is large enough but is unavailable (its driver reported error Xid 48; look at the GPU, then restart the \
         agent)"
    );
}

#[test]
#[ignore = "slow"]
fn a_gpu_that_disappears_loses_its_job_and_has_it_again_when_it_returns() {
    let scenario = Scenario::begin(&[], ENDLESS);
    scenario.see(GpuAnswer { error: 15, ..GpuAnswer::rtx_3080() });
    scenario.desk_is("gpu_lost");
    scenario.given_back();
    assert!(scenario.why().starts_with("its driver does not answer: device fell off the bus"));
    scenario.see(GpuAnswer::rtx_3080());
    scenario.desk_is("available");
    scenario.goes_on("desk", 2);
}

#[test]
#[ignore = "slow"]
fn an_agent_is_paused_and_resumed_by_hand() {
    let scenario = Scenario::begin(&[], ENDLESS);
    let agent = |verb: &str| {
        let output = scenario.sandbox.cli(&["agent", verb, "desk"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let table = agent("pause");
    assert!(table.contains("paused") && table.contains("desk: paused by a user"), "{table}");
    scenario.given_back();
    assert_eq!(scenario.why(), "its agent was paused");
    assert_eq!(scenario.explain(), "`desk` is large enough but is unavailable (paused by a user)");
    agent("resume");
    scenario.goes_on("desk", 2);
}

#[test]
#[ignore = "slow"]
fn the_peak_is_what_the_trainer_needs_and_not_what_the_driver_sees() {
    let scenario = Scenario::begin(&["--idle-after", "1s"], STEPS);
    // The temperature shows that the agent has read this answer.
    scenario.see(GpuAnswer { celsius: Some(33), ..GpuAnswer::rtx_3080().with_trainers(3 * GIB) });
    scenario.sandbox.agent_when("desk", "to measure", |desk| {
        desk.telemetry.as_ref().is_some_and(|it| it.celsius == Some(33))
    });
    scenario.trainer.thaw();
    scenario.succeeds("desk", 1);
    let job = scenario.sandbox.show(scenario.job);
    let record = &job["attempts"][0];
    assert_eq!(record["peak_source"], "trainer", "{record:#}");
    let peak = record["vram_bytes_peak"].as_u64().unwrap();
    assert!(peak > 0 && peak < GIB, "{record:#}");
    assert_eq!(job["summary"]["memory_bytes_peak"], peak);
    let history = scenario.sandbox.json(&["estimate", "--history"]).unwrap();
    assert_eq!(history["corrections"], json!([]), "{history:#}");
}

#[test]
#[ignore = "slow"]
fn two_instances_of_a_divided_gpu_are_two_gpus() {
    let mut sandbox = Sandbox::new(PROGRAM);
    // The smaller instance has too little memory for the jobs.
    let divided = |on_large: u64| {
        let mut gpu = GpuAnswer::a100_divided();
        if let Some(instances) = &mut gpu.instances {
            instances[1].total = 24 << 20;
            if on_large > 0 {
                instances[0] = instances[0].clone().with("/usr/bin/blender", 4_190_000, on_large);
            }
        }
        machine(gpu)
    };
    let stub = Stub::write(sandbox.folder(), &divided(0)).unwrap();
    let library = fleetune_stub_nvml::library().unwrap().display().to_string();
    let answers = stub.answers().display().to_string();
    let driver = [("FLEETUNE_NVML", &library[..]), (ANSWERS, &answers)];
    // Without --gpu an agent takes the first GPU that it may use; --gpu has priority.
    let driver = [driver[0], driver[1], ("CUDA_VISIBLE_DEVICES", "MIG-1,MIG-0")];
    sandbox.start_agent_with("small", &[], &driver);
    sandbox.start_agent_with("large", &["--gpu", "0:0", "--idle-after", "1s"], &driver);
    let offer = |name, state| agent_in_state(&sandbox, name, state)["offer"].clone();
    let gpus = ["large", "small"].map(|name| offer(name, "available"));
    assert_eq!(gpus[0]["gpu"]["name"], "NVIDIA A100-PCIE-40GB MIG 3g.20gb", "{gpus:#?}");
    assert_eq!(gpus[1]["gpu"]["vram_bytes_total"], 8 << 20, "{gpus:#?}");

    let job = sandbox.submit(&recipe(&sandbox, 2));
    let ended = sandbox.wait_job(job);
    assert_eq!((&ended["phase"], &ended["agent"]), (&"succeeded".into(), &"large".into()));

    // Another process starts on the larger instance.
    stub.answer(&divided(6 * GIB)).unwrap();
    assert_eq!(offer("large", "owner")["vram_bytes_foreign"], 6 * GIB);
    assert_eq!(assert_state(&sandbox, "small", "available")["offer"]["vram_bytes_foreign"], 0);
}
