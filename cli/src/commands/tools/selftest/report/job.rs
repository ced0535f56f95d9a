//! A short job on a fleet inside this process, so that it takes the path of every job: estimate,
//! reservation, sandbox and upload.

use std::path::Path;
use std::time::Duration;

use fleetune_agent::OwnerPolicy;
use fleetune_agent::owner::ActivityTriggers;
use fleetune_proto::Client;
use fleetune_shared::{AgentName, Submission};
use serde_json::{Value, json};

use super::figures::median;
use super::machine::Machine;
use crate::Failure;
use crate::commands::submission::{SendArgs, Submitter, require_success};
use crate::fleet::{LocalAgent, LocalCoordinator};
use crate::output::Output;
use crate::output::selftest::Training;
use crate::recipe::ResolvedRecipe;

/// Time for the job, which only catches an agent that never starts it.
const TIME_LIMIT: Duration = Duration::from_secs(600);
/// Time between two looks at the job and the GPU. An agent looks as often.
const INTERVAL: Duration = Duration::from_millis(500);
/// Most answers of NVML that are kept.
const SAMPLES_MAX: usize = 8;

pub(super) struct Job<'a> {
    pub(super) planned: ResolvedRecipe,
    pub(super) machine: &'a Machine,
    /// Gets NVML's answers while the job runs.
    pub(super) samples: &'a mut Vec<Value>,
}

impl Job<'_> {
    /// Runs the job with the fleet's files in `folder`.
    pub(super) async fn run(mut self, folder: &Path, output: &Output) -> Result<Training, Failure> {
        let listen = ([127, 0, 0, 1], 0).into();
        let settings = fleetune_coordinator::Settings::new(folder.join("coordinator"));
        let coordinator =
            LocalCoordinator::start(fleetune_coordinator::Settings { listen, ..settings }).await?;
        let (client, token) = (coordinator.client()?, coordinator.join_token().await?);
        let name = AgentName::try_from("selftest".to_owned())
            .map_err(|error| Failure::new("internal", error.to_string()))?;
        let settings =
            fleetune_agent::Settings::new(name, coordinator.address(), folder.join("agent"))
                .map_err(|error| Failure::new("io", format!("this program's own path: {error}")))?;
        let gpu = self.machine.agent_gpu();
        // The owner has asked for this job.
        let owner = OwnerPolicy { triggers: ActivityTriggers::OFF, ..OwnerPolicy::default() };
        let coordinator_dir = Some(coordinator.folder());
        let mut agent = LocalAgent::start(fleetune_agent::Settings {
            gpu,
            owner,
            token,
            coordinator_dir,
            ..settings
        });
        let unavailable = |text| Failure::new("unavailable", text);
        let training = tokio::select! {
            training = Box::pin(self.follow(&client, output)) => training,
            ended = agent.ended() => ended.and(Err(unavailable("the agent ended early"))),
            () = tokio::time::sleep(TIME_LIMIT) => Err(unavailable("the job did not end in 10 minutes")),
        };
        let stopped = agent.stop().await.and(coordinator.stop().await);
        training.and_then(|training| stopped.map(|()| training))
    }

    async fn follow(&mut self, client: &Client, output: &Output) -> Result<Training, Failure> {
        let quiet = output.silent();
        let mut submitter = Submitter::new(&SendArgs::default(), &quiet);
        let spec = self.planned.job(&mut submitter.uploads)?;
        while !client.agents().await?.iter().any(|agent| agent.connected) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let id = submitter.send(client, Submission::Jobs(vec![spec])).await?.ids()[0];
        let mut job = client.job(id).await?;
        while job.ended_ms.is_none() {
            // One answer before the first step, and the first ones after it.
            let wanted = if job.latest.is_some() { SAMPLES_MAX } else { 1 };
            if job.agent.is_some() && self.samples.len() < wanted {
                let agents = client.agents().await?;
                self.samples.push(json!({
                    "step": job.latest.as_ref().map(|metrics| metrics.step),
                    "memory_bytes_foreign": agents.first().map(|it| it.offer.vram_bytes_foreign.0),
                    "answers": self.machine.nvml_answers(),
                }));
            }
            tokio::time::sleep(INTERVAL).await;
            job = client.job(id).await?;
        }
        require_success(&job)?;
        let steps = client.metrics(id).await?;
        Ok(Training {
            summary: job
                .summary
                .ok_or_else(|| Failure::new("internal", "the job has no summary"))?,
            tokens_per_second: median(
                steps.iter().skip(1).map(|it| it.tokens_per_second).collect(),
            ),
            tokens_per_second_predicted: None,
        })
    }
}
