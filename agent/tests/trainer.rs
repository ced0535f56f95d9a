//! Tests of real training through agent and trainer, with interruptions of all kinds. This program
//! is also the trainer, and in one test the agent.

#[expect(dead_code, reason = "the session's stories use the rest of it")]
#[path = "agent/fleet/mod.rs"]
mod fleet;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use fleet::{Agent, Fleet, job, until};
use fleetune_agent::{DeviceChoice, GpuSettings, Settings, run, run_child};
use fleetune_compute::memory::TrackingAllocator;
use fleetune_proto::v1::agent_message::Message as Up;
use fleetune_proto::v1::report::Change;
use fleetune_proto::v1::{self, FailureKind, StopReason};
use fleetune_shared::progress;
use fleetune_shared::{
    ArtifactFile, ByteSize, Device, FileName, Input, InputRole, JobSpec, Recipe, TrainOrder,
    TrainerEvent, Work,
};
use fleetune_train::{Observer, train};
use libtest_mimic::{Arguments, Trial};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tokio::runtime::Runtime;

#[global_allocator]
static ALLOCATOR: TrackingAllocator = TrackingAllocator;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[1..] {
        ["trainer", order] => return run_child(Path::new(order)),
        ["agent", url, data_dir] => {
            let mut settings = settings(url, Path::new(data_dir));
            settings.gpu = declared();
            let agent = run(settings, std::future::pending());
            return if Runtime::new().unwrap().block_on(agent).is_ok() {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            };
        }
        _ => {}
    }
    macro_rules! trials {
        ($($test:ident),+ $(,)?) => {
            vec![$(Trial::test(stringify!($test), || {
                Runtime::new()?.block_on($test());
                Ok(())
            })),+]
        };
    }
    let trials = trials!(
        an_order_that_cannot_be_executed_is_a_word_and_a_status,
        a_run_that_is_killed_and_one_that_yields_end_as_if_nothing_had_been,
        a_run_beyond_its_gpu_is_out_of_memory,
        a_mistake_in_the_data_is_the_users,
        a_trainer_ends_with_its_agent,
        work_between_two_events_advances_the_progress_counter,
    );
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

fn this_program() -> PathBuf {
    std::env::current_exe().unwrap()
}

fn declared() -> GpuSettings {
    let vram = Some(ByteSize(1 << 30));
    GpuSettings { device: DeviceChoice::Cpu, vram, ..GpuSettings::default() }
}

fn settings(url: &str, data_dir: &Path) -> Settings {
    Settings::new("bench-1".parse().unwrap(), url.into(), data_dir.into()).unwrap()
}

fn fixtures() -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "..", "tests", "fixtures"].iter().collect()
}

/// Returns a job that trains a tiny Llama on twenty tokenised rows.
fn training(fleet: &Fleet, keys: serde_json::Value) -> JobSpec {
    let fixtures = fixtures();
    let input = |role, path: &str| {
        let path = fixtures.join(path);
        let content = fs::read(&path).unwrap();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        let name = FileName::try_from(name).unwrap();
        let bytes = ByteSize(content.len() as u64);
        Input { role, file: ArtifactFile { name, blob: fleet.store(&content), bytes } }
    };
    let model = ["config.json", "model.safetensors", "tokenizer.json", "tokenizer_config.json"];
    let model = model.map(|name| format!("models/tiny-llama/{name}"));
    let mut inputs: Vec<_> = model.iter().map(|path| input(InputRole::Model, path)).collect();
    inputs.push(input(InputRole::Data, "train/tiny-llama/rows.jsonl"));
    let mut recipe = json!({
        "model_name_or_path": "base",
        "dataset_name": "rows.jsonl",
        "dataset_format": "tokenized",
        "max_length": 512,
        "r": 4,
        "max_steps": 40,
        "save_steps": 10,
    });
    recipe.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let recipe = Box::new(Recipe::read(&recipe.to_string()).unwrap());
    JobSpec { work: Work::Train { recipe }, inputs, ..job(fleet) }
}

/// Returns the report that ends an attempt, and keeps the newest checkpoint before it.
async fn outcome(fleet: &mut Fleet, checkpoint: &mut v1::Artifact) -> Change {
    loop {
        match fleet.report().await.1 {
            Change::Checkpoint(newer) => *checkpoint = newer,
            other => return other,
        }
    }
}

/// Waits for an attempt to finish at step `steps`, and returns its weights.
async fn adapter(fleet: &mut Fleet, steps: u64) -> Vec<u8> {
    let change = outcome(fleet, &mut v1::Artifact::default()).await;
    let Change::Finished(finished) = change else { panic!("{change:?}") };
    assert_eq!(finished.summary.unwrap().steps, steps);
    fleet.bytes(&finished.artifact.unwrap(), "adapter_model.safetensors")
}

async fn an_order_that_cannot_be_executed_is_a_word_and_a_status() {
    let folder = tempfile::tempdir().unwrap();
    let order = folder.path().join("order.json");
    let tell = || {
        let output = Command::new(this_program()).arg("trainer").arg(&order).output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        match serde_json::from_slice(&output.stdout).unwrap() {
            TrainerEvent::Failed { message, .. } => message,
            other => panic!("{other:?}"),
        }
    };
    assert!(tell().contains("order.json: No such file"));
    let merge = json!({"kind": "merge", "model": "m", "adapter": "a", "out": "o"});
    let text = json!({"agent_pid": 1, "memory_bytes_limit": 1, "work": merge});
    fs::write(&order, text.to_string()).unwrap();
    assert_eq!(tell(), "process 1, which started this one, is gone");
}

/// Kills the first attempt of job 1 and lets the second yield. Returns the last checkpoint; `None`
/// if an attempt reaches step `steps` before its interruption.
async fn interrupt_twice(
    fleet: &mut Fleet,
    agent: &Agent,
    spec: &JobSpec,
    steps: u64,
) -> Option<v1::Artifact> {
    // The trainer is killed after its first checkpoint.
    fleet.start_job(1, 1, spec.clone(), None);
    let mut checkpoint = match fleet.report().await.1 {
        Change::Checkpoint(checkpoint) => checkpoint,
        Change::Finished(_) => return None,
        other => panic!("{other:?}"),
    };
    let pid = fs::read_to_string(agent.attempt("1-1").join("trainer.pid")).ok()?;
    let pid = Pid::from_raw(pid.split(' ').next().unwrap().parse().unwrap());
    kill(pid, Signal::SIGKILL).ok()?;
    match outcome(fleet, &mut checkpoint).await {
        Change::Failed(failed) => assert_eq!(failed.kind(), FailureKind::Machine),
        Change::Finished(_) => return None,
        other => panic!("{other:?}"),
    }
    if checkpoint.step == steps {
        return None;
    }

    // The next attempt is asked to yield after its first step.
    fleet.start_job(1, 2, spec.clone(), Some(checkpoint.clone()));
    let step = |message| match message {
        Up::Metrics(v1::Metrics { attempt: 2, metrics, .. }) => metrics,
        _ => None,
    };
    let first = fleet.next("step", step).await.step;
    assert_eq!(first, checkpoint.step + 1);
    fleet.stop_job(1, 2, StopReason::Yield);
    match outcome(fleet, &mut checkpoint).await {
        Change::Released(_) => {
            assert!(checkpoint.step >= first, "the attempt yielded without a checkpoint");
            (checkpoint.step < steps).then_some(checkpoint)
        }
        Change::Finished(_) => None,
        other => panic!("{other:?}"),
    }
}

async fn a_run_that_is_killed_and_one_that_yields_end_as_if_nothing_had_been() {
    // On a busy machine, a short run can end before this process interrupts it.
    for steps in [40, 160, 640] {
        let (mut fleet, folder) = (Fleet::start(), tempfile::tempdir().unwrap());
        let agent = Agent::join_with(&fleet, folder.path(), "", |s| s.program = this_program());
        fleet.hello().await;
        let spec = training(&fleet, json!({"max_steps": steps}));
        let Some(checkpoint) = interrupt_twice(&mut fleet, &agent, &spec, steps).await else {
            agent.shut_down().await.unwrap();
            continue;
        };
        fleet.start_job(1, 3, spec.clone(), Some(checkpoint));
        let resumed = adapter(&mut fleet, steps).await;
        fleet.start_job(2, 1, spec, None);
        let whole = adapter(&mut fleet, steps).await;
        assert!(whole == resumed, "interrupted training is not uninterrupted training");
        return agent.shut_down().await.unwrap();
    }
    panic!("no run was interrupted twice");
}

async fn a_run_beyond_its_gpu_is_out_of_memory() {
    let (mut fleet, folder) = (Fleet::start(), tempfile::tempdir().unwrap());
    let agent = Agent::join_with(&fleet, folder.path(), "", |s| s.program = this_program());
    fleet.hello().await;
    fleet.limit(1 << 20);
    fleet.start_job(1, 1, training(&fleet, json!({})), None);
    let Change::Failed(failed) = fleet.report().await.1 else { panic!() };
    assert_eq!(failed.kind(), FailureKind::OutOfMemory, "{}", failed.message);
    assert!(failed.message.contains("1.0 MiB"), "{}", failed.message);
    agent.shut_down().await.unwrap();
}

async fn a_mistake_in_the_data_is_the_users() {
    let (mut fleet, folder) = (Fleet::start(), tempfile::tempdir().unwrap());
    let agent = Agent::join_with(&fleet, folder.path(), "", |s| s.program = this_program());
    fleet.hello().await;
    let spec = training(&fleet, json!({"dataset_format": "alpaca"}));
    fleet.start_job(1, 1, spec, None);
    let Change::Failed(failed) = fleet.report().await.1 else { panic!() };
    assert_eq!(failed.kind(), FailureKind::Input, "{}", failed.message);
    assert!(failed.message.contains("rows.jsonl"), "{}", failed.message);
    agent.shut_down().await.unwrap();
}

async fn a_trainer_ends_with_its_agent() {
    let (mut fleet, folder) = (Fleet::start(), tempfile::tempdir().unwrap());
    let data_dir = folder.path().join("agent");
    let mut agent = Command::new(this_program());
    let mut agent = agent.args(["agent", &fleet.url()]).arg(&data_dir).spawn().unwrap();
    fleet.hello().await;
    fleet.start_job(1, 1, training(&fleet, json!({"max_steps": 100_000})), None);
    fleet.next("step", |m| matches!(m, Up::Metrics(_)).then_some(())).await;
    let pid = fs::read_to_string(data_dir.join("attempts/1-1/trainer.pid")).unwrap();
    let process = Path::new("/proc").join(pid.split(' ').next().unwrap());
    assert!(process.exists());
    agent.kill().unwrap();
    agent.wait().unwrap();
    let gone = || {
        // Without a parent that waits for it, the process may remain as a zombie.
        let state = fs::read_to_string(process.join("stat")).unwrap_or_default();
        state.is_empty() || state.contains(") Z ")
    };
    until("the trainer is gone", gone).await;

    let again = Agent::join_with(&fleet, folder.path(), "", |_| {});
    assert_eq!(fleet.hello().await.active, []);
    assert!(!data_dir.join("attempts/1-1").exists());
    again.shut_down().await.unwrap();
}

/// Values of the progress counter at the start of training and after each step.
#[derive(Default)]
struct Marks(Vec<u64>);

impl Observer for Marks {
    fn event(&mut self, event: TrainerEvent) {
        if matches!(event, TrainerEvent::Started { .. } | TrainerEvent::Step(_)) {
            self.0.push(progress::units());
        }
    }
}

/// Runs in this process, where nothing else trains.
async fn work_between_two_events_advances_the_progress_counter() {
    let out = tempfile::tempdir().unwrap();
    let recipe = json!({
        "model_name_or_path": "base",
        "dataset_name": "rows.jsonl",
        "dataset_format": "tokenized",
        "max_length": 512,
        "max_steps": 1,
        "per_device_train_batch_size": 1,
        "gradient_accumulation_steps": 10,
        "r": 4,
        "init_lora_weights": "pissa",
    });
    let order = TrainOrder {
        recipe: Recipe::read(&recipe.to_string()).unwrap(),
        model: fixtures().join("models/tiny-llama"),
        data: fixtures().join("train/tiny-llama/rows.jsonl").into(),
        init_adapter: None,
        out: out.path().join("out"),
        resume_from: None,
        device: Device::Cpu,
        memory_bytes_limit: None,
        memory_bytes_budget: None,
        pause_at: None,
        reward_models: Vec::new(),
    };
    let (mut marks, before) = (Marks::default(), progress::units());
    train(&order, &mut marks).unwrap();
    let [started, step] = marks.0[..] else { panic!("{:?}", marks.0) };
    // Twenty rows, and one unit for each column of the matrices that PiSSA decomposes.
    assert!(started - before > 20 + 64, "{before} {started}");
    // Ten micro-batches, each with a forward and a backward pass through two blocks.
    assert!(step - started >= 10 * 2 * 2, "{started} {step}");
}
