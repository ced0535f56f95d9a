//! Memory of waiting jobs. `WAITING_JOBS` sets their number, and `--nocapture` shows the figures.

use std::collections::BTreeMap;

use allocation_counter::measure;
use fleetune_scheduler::placement::{Policy, plan};
use fleetune_scheduler::state::{Command, Job, State, TrialRung, TrialStart};
use fleetune_scheduler::{list, sweep};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::view::JobFilter;
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, Input, InputRole, JobId, JobSpec, Recipe, RequestId,
    SweepSpec, Work,
};
use serde_json::json;

use crate::scenario::{Fleet, LEASE_MS, asks, model, needs, of, recipe, with_whole_jobs};

const JOB_BYTES_MAX: u64 = 5 << 10;
const TRIALS_PER_SWEEP: u64 = 1_000;

/// Returns a job with the files of a model from the hub.
fn typical() -> JobSpec {
    let input = |role, name: &str| {
        let blob = BlobHash(*blake3::hash(name.as_bytes()).as_bytes());
        let name = name.to_owned().try_into().unwrap();
        Input { role, file: ArtifactFile { name, blob, bytes: ByteSize(1 << 20) } }
    };
    let files = "config.json generation_config.json model.safetensors special_tokens_map.json \
        tokenizer.json tokenizer_config.json";
    let files = files.split(' ').map(|name| input(InputRole::Model, name));
    let inputs = files.chain([input(InputRole::Data, "train.jsonl")]).collect();
    let keys = "r: 16\ntarget_modules: [q_proj, v_proj]\nmax_length: 512\nmax_steps: 200";
    let work = Work::Train { recipe: Box::new(recipe(keys)) };
    let estimates = fleetune_estimate::estimate_work(&work, &model());
    JobSpec { work, inputs, estimates, ..of("ann", needs(1.0)) }
}

/// Returns the job with a name, a seed and a learning rate of its own.
fn variant(spec: &JobSpec, number: u64) -> JobSpec {
    let name = format!("variant-{number}");
    let file = RecipeKeys {
        name: Some(name.clone()),
        seed: Some(number),
        learning_rate: Some(1e-4 + number as f64 * 1e-9),
        ..spec.recipe().unwrap().keys().clone()
    };
    let work = Work::Train { recipe: Box::new(Recipe::try_from(file).unwrap()) };
    JobSpec { name, work, ..spec.clone() }
}

/// Adds `count` jobs: single submissions and trials of sweeps in turns.
fn enqueue(state: &mut State, count: u64) {
    let (typical, now_ms) = (typical(), 1_000);
    let mut apply = |command| _ = state.apply(command).reply.unwrap();
    for pair in 0..count / 2 {
        let request = || RequestId(format!("{pair:036}"));
        apply(Command::Submit { request: request(), specs: vec![variant(&typical, pair)], now_ms });
        let sweep = format!("sweep-{}", pair / TRIALS_PER_SWEEP);
        let number = pair % TRIALS_PER_SWEEP;
        if number == 0 {
            let (name, user) = (sweep.clone(), typical.user.clone());
            let recipe = recipe("sweep: {parameters: {seed: [1]}}").keys().clone();
            let spec = SweepSpec { name, user, recipe, inputs: Vec::new(), dtype_for: None };
            apply(Command::StartSweep { request: request(), spec: Box::new(spec), now_ms });
        }
        let values = BTreeMap::from([("seed".to_owned(), json!(pair))]);
        let sweep_keys = [("seed".to_owned(), pair.to_string())].into();
        let spec = JobSpec { sweep: Some(sweep.clone()), sweep_keys, ..variant(&typical, pair) };
        let until = TrialRung { rung: 0, pause_at: None };
        let start = TrialStart::Job { spec: Box::new(spec), until };
        apply(Command::BeginTrial { sweep, number, values, start, now_ms });
    }
}

#[test]
#[ignore = "slow"]
fn a_waiting_job_takes_at_most_5_kib_also_after_lists_and_a_snapshot() {
    let count: u64 = std::env::var("WAITING_JOBS").map_or(1_000, |text| text.parse().unwrap());
    let Fleet { mut state, liveness, .. } = Fleet::with(&[("one", 80.0)]);
    let submitted = measure(|| {
        enqueue(&mut state, count);
        _ = plan(&state, &liveness, Policy { lease_ms: LEASE_MS }, 1_000);
        _ = sweep::decide(&state, 1_000);
        _ = list::page(&state, &liveness, &JobFilter::default(), &|_| true);
        assert_eq!(state.jobs().flat_map(Job::files).count() as u64, 7 * count);
    });
    assert_eq!(state.queue().len() as u64, count);
    let mut snapshot = Vec::with_capacity((count * JOB_BYTES_MAX) as usize);
    let written = measure(|| serde_json::to_writer(&mut snapshot, &state).unwrap());
    let mut restored = State::default();
    let read = measure(|| restored = serde_json::from_reader(&snapshot[..]).unwrap());
    assert!(restored == state);
    for (what, bytes, max) in [
        ("submitted", submitted.bytes_current as u64, JOB_BYTES_MAX),
        ("snapshot", snapshot.len() as u64, 1 << 10),
        ("peak of writing", written.bytes_max, 64),
        ("peak of reading", read.bytes_max, JOB_BYTES_MAX),
    ] {
        eprintln!("{what}: {} bytes a job", bytes / count);
        assert!(bytes <= max * count, "{what}: {} bytes a job", bytes / count);
    }
}

#[test]
fn a_waiting_job_takes_at_most_16_kib_with_a_dataset_of_its_own() {
    let (mut fleet, mut spec) = (Fleet::with(&[("one", 80.0)]), typical());
    let submitted = measure(|| {
        for number in 0..200 {
            spec.inputs.last_mut().unwrap().file.blob = BlobHash([number; 32]);
            let (request, specs) = (RequestId(number.to_string()), vec![spec.clone()]);
            fleet.state.apply(Command::Submit { request, specs, now_ms: 1_000 }).reply.unwrap();
        }
    });
    assert_eq!(fleet.state.queue().len(), 200);
    eprintln!("with a dataset of its own: {} bytes a job", submitted.bytes_current / 200);
    assert!(submitted.bytes_current <= 200 * (16 << 10), "{submitted:?}");
}

#[test]
fn jobs_of_an_earlier_snapshot_share_as_submitted_ones_do() {
    let mut state = State::default();
    enqueue(&mut state, 100);
    let snapshot = with_whole_jobs(&state).to_string();
    let mut restored = State::default();
    let read = measure(|| restored = serde_json::from_str(&snapshot).unwrap());
    assert!(read.bytes_max <= 100 * JOB_BYTES_MAX, "{read:?}");
    assert_eq!(restored.hash(), state.hash());
    assert_eq!(restored.job(JobId(99)).unwrap().spec.to_spec(), variant(&typical(), 49));
}

#[test]
fn a_common_part_goes_with_its_last_job() {
    let mut fleet = Fleet::new();
    let jobs = [4, 8, 8].map(|rank| fleet.submit(asks(1.0, &format!("r: {rank}"))));
    for job in jobs {
        fleet.apply(Command::Cancel { job, now_ms: 1_000 }).reply.unwrap();
        fleet.apply(Command::RemoveJobs { jobs: [job].into() }).reply.unwrap();
        let rebuilt: State = serde_json::from_value(json!(fleet.state)).unwrap();
        assert_eq!(fleet.state, rebuilt);
    }
}

#[test]
fn a_snapshot_without_the_common_part_of_a_job_is_refused() {
    let mut fleet = Fleet::new();
    fleet.submit(needs(1.0));
    let mut snapshot = json!(fleet.state);
    snapshot["jobs"].as_array_mut().unwrap().remove(0);
    let error = serde_json::from_value::<State>(snapshot).unwrap_err().to_string();
    assert_eq!(error, "job 1 refers to common part 0, but 0 precede it");
}
