//! The fleet whose GPUs an estimate lists, if one is at hand.

use std::time::Duration;

use fleetune_proto::{Client, ErrorCode};
use fleetune_scheduler::internal::ends::EpochRows;
use fleetune_shared::view::AgentView;
use fleetune_shared::{Device, Gpu, JobSpec, ModelSpec, Recipe, Submission, Work};
use tokio::time::timeout;

use crate::Failure;
use crate::context::{Context, block_on_one_thread};
use crate::fleet::durations_of;
use crate::output::{Durations, sanitize_line};

/// Time to wait for a coordinator for which the user has a login, and for any other. Without a
/// login there is often no fleet at all.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);
const UNKNOWN_WITHIN: Duration = Duration::from_millis(500);

/// Connected agents of one device.
pub(super) struct Fleet {
    pub(super) device: Device,
    agents: Vec<AgentView>,
}

impl Fleet {
    /// Asks for the agents with a device, or else with the one that the fleet gives a recipe by
    /// default. Says why if there are none.
    pub(super) fn find(context: &Context, device: Option<Device>) -> Result<Option<Self>, Failure> {
        let agents = block_on_one_thread(async {
            Ok(match context.client() {
                Ok(client) => agents_of(&client).await,
                Err(Failure::Error(why)) => Err(why.message.clone()),
                Err(other) => return Err(other),
            })
        })?;
        let why = match agents.map(|agents| Self::of(agents, device)) {
            Ok(Some(fleet)) => return Ok(Some(fleet)),
            Ok(None) => "the fleet has no connected GPU for this estimate".to_owned(),
            Err(why) => sanitize_line(&why),
        };
        context.output.note(&format!("{why}, so this lists common GPUs and no duration"));
        Ok(None)
    }

    fn of(mut agents: Vec<AgentView>, device: Option<Device>) -> Option<Self> {
        agents.retain(|agent| agent.connected);
        let has_gpu = agents.iter().any(|agent| agent.offer.gpu.device == Device::Cuda);
        let device = device.unwrap_or(if has_gpu { Device::Cuda } else { Device::Cpu });
        agents.retain(|agent| agent.offer.gpu.device == device);
        if agents.is_empty() { None } else { Some(Self { device, agents }) }
    }

    /// Returns each kind of GPU once, smallest first.
    pub(super) fn gpus(&self) -> Vec<Gpu> {
        let mut gpus: Vec<Gpu> = self.agents.iter().map(|agent| agent.offer.gpu.clone()).collect();
        gpus.sort_by_key(|gpu| (gpu.vram_bytes_total, gpu.name.clone()));
        gpus.dedup();
        gpus
    }

    pub(super) fn durations(
        &self,
        context: &Context,
        recipe: &Recipe,
        model: &ModelSpec,
    ) -> Result<Durations, Failure> {
        let work = Work::Train { recipe: Box::new(recipe.clone()) };
        let job = JobSpec::new(recipe.name.clone(), work, Vec::new(), model.clone());
        let submission = Submission::Jobs(vec![job]);
        block_on_one_thread(async {
            let client = context.client()?;
            let rows = EpochRows::default();
            Ok(Box::pin(durations_of(&client, &self.agents, &submission, &rows)).await)
        })
    }
}

async fn agents_of(client: &Client) -> Result<Vec<AgentView>, String> {
    let within = if client.is_identified() { KNOWN_WITHIN } else { UNKNOWN_WITHIN };
    match timeout(within, client.agents()).await {
        Ok(Ok(agents)) => Ok(agents),
        Ok(Err(error)) if error.code != ErrorCode::Unavailable => Err(error.message),
        _ => Err(format!("no coordinator answers at {}", client.addresses().join(","))),
    }
}
