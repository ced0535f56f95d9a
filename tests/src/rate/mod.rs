//! Throughput benchmark: the number of short jobs that a fleet of processes accepts and completes
//! per second.
//!
//! ```text
//!   users ── submit, one by one, then in sweeps ──▶ coordinator ──▶ agents ──▶ stub trainers
//!     └───────── wait for the last jobs ◀────────────────┘
//! ```
//!
//! Only the trainer is a stub, which does not train. The results therefore show the overhead of the
//! fleet.

mod machine;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_proto::Client;
use fleetune_proto::client::Outcome;
use fleetune_shared::view::{JobPhase, JobView};
use fleetune_shared::{
    ArtifactFile, BlobHash, FileName, Input, InputRole, JobId, JobSpec, ModelSpec, Recipe,
    RequestId, Work,
};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::{Process, TIMEOUT, reserved_address};
use machine::Cpu;
pub use machine::cpu_seconds;
pub use report::{Latency, Rate, Submissions};

/// Number of simulated users, among whom the scheduler computes fair shares.
const USERS: usize = 8;

/// Settings of the benchmark.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Binary under test: `env!("CARGO_BIN_EXE_fleetune-under-test")`.
    pub program: PathBuf,
    /// Stub trainer: `env!("CARGO_BIN_EXE_stub-trainer")`.
    pub trainer: PathBuf,
    /// Number of agent processes.
    pub agents: usize,
    /// Number of jobs. One half is submitted one by one, the other half in sweeps.
    pub jobs: usize,
    /// Number of concurrent submissions.
    pub submitters: usize,
    /// Number of jobs per sweep.
    pub sweep: usize,
    /// Parent folder of the agents' data, if it is not that of the coordinator. In a real fleet,
    /// each agent has its own disk.
    pub agents_in: Option<PathBuf>,
    /// Duration of the measurement without jobs.
    pub idle: Duration,
}

/// Coordinator and agents. Their folders are deleted after the processes have ended.
struct Fleet {
    address: String,
    agents: Vec<Process>,
    coordinator: Process,
    folder: TempDir,
    _agents_folder: Option<TempDir>,
}

/// Starts a fleet, runs all jobs and returns the measured rates.
///
/// # Panics
/// If the fleet does not start, or if a job does not succeed.
pub async fn measure(setup: &Setup) -> Rate {
    let fleet = Fleet::start(setup).await;
    let client = fleet.client();
    let idle_cpu = fleet.idle(setup.idle).await;
    let spec = spec(&client, fleet.folder.path()).await;

    let before = fleet.cpu();
    let single = setup.jobs / 2;
    let mut one_by_one = submit(&fleet, setup, &spec, single, 1).await;
    let mut in_sweeps = submit(&fleet, setup, &spec, setup.jobs - single, setup.sweep).await;
    let ids: Vec<JobId> = one_by_one.ids.drain(..).chain(in_sweeps.ids.drain(..)).collect();
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), setup.jobs, "each submission is one job");
    let limit = TIMEOUT + Duration::from_millis(20) * setup.jobs as u32;
    wait_for_last(&client, &ids, setup.agents, limit).await;
    let busy_cpu = fleet.cpu().since(&before);
    let files_open = machine::files_open(fleet.coordinator.id());

    let jobs = look(&client, &ids).await;
    check(&client, &jobs).await;
    Rate::new(
        setup,
        &jobs,
        one_by_one.submissions,
        in_sweeps.submissions,
        report::Costs {
            idle_cpu,
            busy_cpu,
            coordinator_rss_bytes_peak: machine::rss_bytes_peak(fleet.coordinator.id()),
            agent_rss_bytes_peak: fleet
                .agents
                .iter()
                .map(|a| machine::rss_bytes_peak(a.id()))
                .max(),
            coordinator_files_open: files_open,
        },
    )
}

impl Fleet {
    async fn start(setup: &Setup) -> Self {
        let folder = TempDir::new().expect("a temporary folder");
        let address = reserved_address();
        let agents_folder =
            setup.agents_in.as_ref().map(|parent| TempDir::new_in(parent).expect("a folder there"));
        let path = |name: &str| folder.path().join(name);
        let data = path("coordinator").display().to_string();
        let args = ["coordinator", "--listen", &address, "--data-dir", &data];
        let coordinator = Process::start(&setup.program, &args, path("coordinator.log")).ready();
        let url = format!("http://{address}");
        let trainer = setup.trainer.display().to_string();
        let agent = |number: usize| {
            let name = format!("agent-{number}");
            let data = agents_folder.as_ref().unwrap_or(&folder).path().join(&name);
            let data = data.display().to_string();
            let args = ["agent", "--join", &url, "--name", &name, "--data-dir", &data];
            // One job at a time, as on a GPU.
            let gpu = ["--device", "cpu", "--vram", "1GiB", "--max-jobs-per-gpu", "1"];
            let args = [&args[..], &gpu, &["--trainer", &trainer]].concat();
            Process::start(&setup.program, &args, path(&format!("{name}.log")))
        };
        let agents = (0..setup.agents).map(agent).collect();
        let fleet = Self { address, agents, coordinator, folder, _agents_folder: agents_folder };
        let client = fleet.client();
        let begun = Instant::now();
        loop {
            let view = client.agents().await.expect("the agents");
            if view.iter().filter(|agent| agent.connected).count() == setup.agents {
                return fleet;
            }
            assert!(begun.elapsed() < TIMEOUT, "{} of {} agents joined", view.len(), setup.agents);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    fn client(&self) -> Client {
        Client::connect(&self.address).expect("an address")
    }

    fn cpu(&self) -> Cpu {
        let agents: Vec<u32> = self.agents.iter().map(Process::id).collect();
        Cpu::of(self.coordinator.id(), &agents)
    }

    /// Measures the CPU time of the fleet without jobs.
    async fn idle(&self, time: Duration) -> Cpu {
        // Excludes the start-up phase.
        tokio::time::sleep(time / 4).await;
        let before = self.cpu();
        tokio::time::sleep(time).await;
        self.cpu().since(&before)
    }
}

/// Uploads the inputs of a job and returns its specification.
async fn spec(client: &Client, folder: &Path) -> JobSpec {
    let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
        "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
        "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
    let recipe = "model_name_or_path: base\ndataset_name: rows.jsonl\nr: 4\nmax_steps: 1\n\
                  max_length: 64\nper_device_train_batch_size: 1";
    let mut inputs = Vec::new();
    for (role, name, text) in [
        (InputRole::Model, "config.json", config),
        (InputRole::Data, "rows.jsonl", "{\"prompt\":\"a\",\"completion\":\"b\"}\n"),
    ] {
        let path = folder.join(name);
        std::fs::write(&path, text).expect("an input");
        let (blob, bytes) = client.upload_file(&path, |_, _| {}).await.expect("an upload");
        let name = FileName::try_from(name.to_owned()).expect("a file's name");
        inputs.push(Input { role, file: ArtifactFile { name, blob, bytes } });
    }
    JobSpec {
        name: "short".into(),
        priority: 0,
        user: String::new(),
        sweep: None,
        sweep_keys: BTreeMap::new(),
        work: Work::Train { recipe: Box::new(Recipe::read(recipe).expect("a recipe")) },
        inputs,
        model: ModelSpec::from_hf_config(config).expect("a model"),
        estimates: BTreeMap::new(),
    }
}

/// Accepted jobs and the duration of their submission.
struct Submitted {
    ids: Vec<JobId>,
    submissions: Submissions,
}

/// Submits `jobs` jobs, `at_once` in each request.
async fn submit(
    fleet: &Fleet,
    setup: &Setup,
    spec: &JobSpec,
    jobs: usize,
    at_once: usize,
) -> Submitted {
    let begun = Instant::now();
    let spec = Arc::new(spec.clone());
    let mut submitters = JoinSet::new();
    for number in 0..setup.submitters {
        let (client, spec) = (fleet.client(), Arc::clone(&spec));
        let mine = share(jobs, setup.submitters, number);
        submitters.spawn(async move {
            let (mut ids, mut times) = (Vec::with_capacity(mine), Vec::new());
            while ids.len() < mine {
                let request = RequestId(format!("{at_once}-{number}-{}", ids.len()));
                let specs = trials(&spec, number, at_once.min(mine - ids.len()));
                let asked = Instant::now();
                // Only the stub trainer takes these files.
                let outcomes =
                    client.without_preflight().submit(&request, &specs).await.expect("an answer");
                times.push(asked.elapsed());
                ids.extend(outcomes.into_iter().map(|outcome| match outcome {
                    Outcome::Accepted(id) => id,
                    Outcome::Refused(why) => panic!("refused: {}", why.summary),
                }));
            }
            (ids, times)
        });
    }
    let (mut ids, mut times) = (Vec::new(), Vec::new());
    while let Some(ended) = submitters.join_next().await {
        let (some, took) = ended.expect("a submitter");
        ids.extend(some);
        times.extend(took);
    }
    ids.sort_unstable();
    let submissions = Submissions { jobs, seconds: begun.elapsed().as_secs_f64(), times };
    Submitted { ids, submissions }
}

/// Returns how many of `whole` items belong to part `number` of `parts`.
fn share(whole: usize, parts: usize, number: usize) -> usize {
    whole / parts + usize::from(number < whole % parts)
}

/// Returns the jobs of one request. Several jobs form a sweep.
fn trials(spec: &JobSpec, number: usize, count: usize) -> Vec<JobSpec> {
    let user = format!("user-{}", number % USERS);
    let trial = |trial: usize| JobSpec {
        user: user.clone(),
        sweep: (count > 1).then(|| format!("sweep-{number}")),
        sweep_keys: (count > 1).then(|| ("seed".into(), trial.to_string())).into_iter().collect(),
        ..spec.clone()
    };
    (0..count).map(trial).collect()
}

/// Waits until the jobs submitted last have ended. With fair-share scheduling, these also end last.
/// Polling only a few jobs causes little load.
async fn wait_for_last(client: &Client, ids: &[JobId], agents: usize, limit: Duration) {
    let begun = Instant::now();
    let last = &ids[ids.len().saturating_sub(agents * 2)..];
    for id in last.iter().rev() {
        while !client.job(*id).await.expect("the job").phase.is_final() {
            assert!(begun.elapsed() < limit, "job {id} has not ended within {limit:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

async fn look(client: &Client, ids: &[JobId]) -> Vec<JobView> {
    let mut jobs = Vec::with_capacity(ids.len());
    for id in ids {
        loop {
            let job = client.job(*id).await.expect("the job");
            if job.phase.is_final() {
                jobs.push(job);
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    jobs
}

/// Checks that each job has a unique result and that all its files are stored.
async fn check(client: &Client, jobs: &[JobView]) {
    let mut weights = BTreeSet::new();
    for job in jobs {
        let failure = job.failure.as_ref().map(|failure| failure.message.as_str());
        assert_eq!(job.phase, JobPhase::Succeeded, "job {}: {failure:?}", job.id);
        let files = &job.artifact.as_ref().expect("a published artifact").files;
        assert_eq!(files.len(), 2, "job {}: {files:?}", job.id);
        weights.extend(
            files.iter().filter(|f| f.name.as_str().ends_with("safetensors")).map(|f| f.blob),
        );
    }
    assert_eq!(weights.len(), jobs.len(), "each job has unique weights");
    let weights: Vec<BlobHash> = weights.into_iter().collect();
    for some in weights.chunks(1000) {
        let lacking = client.stat(some).await.expect("an answer");
        assert!(lacking.iter().all(Option::is_none), "a published result is incomplete");
    }
}
