//! The demo's fleet: a coordinator and two agents in this process. Trainers are child processes.

use std::path::Path;
use std::time::Duration;

use fleetune_agent::{DeviceChoice, GpuSettings};
use fleetune_compute::GpuInfo;
use fleetune_coordinator::Settings;
use fleetune_proto::Client;
use fleetune_shared::view::AgentView;
use fleetune_shared::{AgentName, ByteSize};

use crate::Failure;
use crate::fleet::{LocalAgent, LocalCoordinator};

/// Name, GPU name and memory in bytes of each agent. One of the demo's jobs fits only the larger
/// GPU.
const GPUS: [(&str, &str, u64); 2] =
    [("small", "small GPU", 26 << 20), ("large", "large GPU", 96 << 20)];

pub(super) struct LocalCluster {
    coordinator: LocalCoordinator,
    agents: Vec<LocalAgent>,
    pub(super) client: Client,
}

impl LocalCluster {
    /// Starts the fleet with its data below `folder` and waits until both agents have joined.
    ///
    /// The GPU of this machine replaces the large one, if there is one.
    pub(super) async fn start(folder: &Path, gpu: Option<&GpuInfo>) -> Result<Self, Failure> {
        let mut real = gpu.map(|gpu| GpuSettings {
            device: DeviceChoice::Cuda,
            vram: Some(gpu.free),
            name: Some(gpu.name.clone()),
            ..GpuSettings::default()
        });
        let settings = Settings {
            listen: ([127, 0, 0, 1], 0).into(),
            ..Settings::new(folder.join("coordinator"))
        };
        let coordinator = LocalCoordinator::start(settings).await?;
        let address = coordinator.address();
        let client = coordinator.client()?;
        let mut cluster = Self { coordinator, agents: Vec::new(), client };
        for (name, gpu, bytes) in GPUS {
            let declared = GpuSettings {
                device: DeviceChoice::Cpu,
                vram: Some(ByteSize(bytes)),
                name: Some(gpu.to_owned()),
                ..GpuSettings::default()
            };
            let gpu = real.take_if(|_| name == "large").unwrap_or(declared);
            let mut settings = agent(name, gpu, &address, folder)?;
            settings.token = cluster.coordinator.join_token().await?;
            settings.coordinator_dir = Some(cluster.coordinator.folder());
            cluster.agents.push(LocalAgent::start(settings));
        }
        match cluster.joined().await {
            Ok(()) => Ok(cluster),
            Err(failure) => {
                cluster.stop().await?;
                Err(failure)
            }
        }
    }

    async fn joined(&self) -> Result<(), Failure> {
        for _ in 0..200 {
            let agents = self.client.agents().await?;
            if agents.iter().filter(|agent| agent.connected).count() == GPUS.len() {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(Failure::new("unavailable", "the demo's agents did not join within 10 s"))
    }

    /// Returns the agents, smallest GPU first.
    pub(super) async fn agents(&self) -> Result<Vec<AgentView>, Failure> {
        let mut agents = self.client.agents().await?;
        agents.sort_by_key(|agent| agent.offer.gpu.vram_bytes_total);
        Ok(agents)
    }

    /// Stops the agents with their trainers, then the coordinator.
    pub(super) async fn stop(self) -> Result<(), Failure> {
        let mut ended = Ok(());
        let stops = self.agents.into_iter().map(|agent| tokio::spawn(agent.stop()));
        for stop in stops.collect::<Vec<_>>() {
            let stopped = stop.await.unwrap_or(Ok(()));
            ended = ended.and(stopped);
        }
        ended.and(self.coordinator.stop().await)
    }
}

fn agent(
    name: &str,
    gpu: GpuSettings,
    address: &str,
    folder: &Path,
) -> Result<fleetune_agent::Settings, Failure> {
    let io = |error| Failure::new("io", format!("this program's own path: {error}"));
    let name = AgentName::try_from(name.to_owned())
        .map_err(|error| Failure::new("internal", error.to_string()))?;
    let folder = folder.join(name.as_str());
    let settings = fleetune_agent::Settings::new(name, address.to_owned(), folder).map_err(io)?;
    Ok(fleetune_agent::Settings { gpu, stop_grace: Duration::from_secs(2), ..settings })
}
