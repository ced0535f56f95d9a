//! Settings of an agent. The command line sets them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use fleetune_proto::tls::Token;
use fleetune_rewards::PythonSandbox;
use fleetune_shared::{AgentName, ByteSize, RewardPermissions};

use crate::gpu_choice::GpuSelection;
use crate::owner::OwnerPolicy;
use crate::probe::GpuSettings;

/// Settings of the server for other agents.
#[derive(Clone, Debug)]
pub struct ShareSettings {
    /// Address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// Address for other agents, as `HOST:PORT`, if it differs from `listen`.
    pub advertised: Option<String>,
}

#[derive(Clone, Debug)]
pub struct Settings {
    /// Name of the agent, unique in the fleet.
    pub name: AgentName,
    /// Address of a coordinator, such as `gpu-box:7070`, or several with commas.
    pub join: String,
    /// Join token for a coordinator on another machine. Needed once.
    pub token: Option<Token>,
    /// Folder for all files of the agent. Every agent needs its own folder.
    pub data_dir: PathBuf,
    pub gpu: GpuSettings,
    /// GPUs that get an agent each, in place of the one that `gpu` chooses. The agents are named
    /// `NAME-0`, `NAME-1` and so on, and have one key and one cache.
    pub workstation: Option<GpuSelection>,
    /// Data folder of the coordinator, if it may be on this machine.
    pub coordinator_dir: Option<PathBuf>,
    /// Maximum size of the cache for models and data. If absent: half of the disk space that is
    /// free or already used by the cache.
    pub cache_bytes_max: Option<ByteSize>,
    /// Server that sends cached blobs to other agents; `None` disables it.
    pub share: Option<ShareSettings>,
    /// Rules that give the owner priority on the GPU.
    pub owner: OwnerPolicy,
    /// Programs and hosts that jobs may use as rewards.
    pub allowed_rewards: RewardPermissions,
    /// Working folder of these programs. Jobs must not be able to write to it.
    pub reward_folder: PathBuf,
    /// Sandbox for the Python files of jobs. The agent allows them if, and only if, it works.
    pub reward_python: Option<PythonSandbox>,
    /// Program that is started as `program trainer ORDER` for every attempt.
    pub program: PathBuf,
    /// Maximum time without progress. After it, a trainer counts as hung and is killed.
    pub silence_max: Duration,
    /// Time limit for a trainer to write a checkpoint after a stop request. A job that the
    /// coordinator moves, preempts or stops gets it anew with each sign of progress, up to 15 times
    /// as long in all.
    pub stop_grace: Duration,
}

impl Settings {
    /// Returns the default settings, with the running program as the trainer.
    ///
    /// # Errors
    /// The path of the running program is unknown.
    pub fn new(name: AgentName, join: String, data_dir: PathBuf) -> std::io::Result<Self> {
        Ok(Self {
            name,
            join,
            token: None,
            data_dir,
            gpu: GpuSettings::default(),
            workstation: None,
            coordinator_dir: None,
            cache_bytes_max: None,
            share: None,
            owner: OwnerPolicy::default(),
            allowed_rewards: RewardPermissions::default(),
            reward_folder: ".".into(),
            reward_python: None,
            program: std::env::current_exe()?,
            silence_max: Duration::from_secs(15 * 60),
            stop_grace: Duration::from_secs(60),
        })
    }
}
