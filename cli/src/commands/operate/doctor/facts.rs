//! Observations, before any judgement.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use fleetune_agent::probe::DriverSurvey;
use fleetune_agent::trial_gpus::CudaDriver;
use fleetune_proto::health::FleetHealth;
use fleetune_proto::routes::messages::LastBackup;
use fleetune_shared::stored_bytes::StoredBytes;
use fleetune_shared::view::AgentView;
use fleetune_shared::{AgentName, ByteSize, Role};

use crate::Failure;

/// Version of this program.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// An observation, or the error that another command would print in its place.
pub(super) type Fact<T> = Result<T, Failure>;

pub(super) struct Machine {
    pub(super) kernel: Fact<String>,
    /// `None` if no driver is installed.
    pub(super) driver: Fact<Option<DriverSurvey>>,
    pub(super) cuda: Fact<CudaDriver>,
    /// Free space at each data folder.
    pub(super) disks: Vec<(PathBuf, Fact<ByteSize>)>,
    /// Those of the folders that belong to an agent.
    pub(super) agent_folders: Vec<PathBuf>,
    /// Those of the agents' folders whose disk is filling up.
    pub(super) filling: Vec<PathBuf>,
    /// The folder of `--data-dir`.
    pub(super) named_folder: Option<PathBuf>,
    /// Folders with files of a lost history, and their sizes.
    pub(super) set_aside: BTreeMap<PathBuf, ByteSize>,
    pub(super) agents: Vec<LocalAgent>,
    /// Reasons why `disks` and `agents` may be incomplete.
    pub(super) unread: Vec<Failure>,
}

/// Agent with a data folder on this machine.
pub(super) struct LocalAgent {
    pub(super) name: AgentName,
    pub(super) address: String,
    /// Result of a request with its certificate.
    pub(super) admitted: Fact<()>,
    pub(super) banned_kernels: Vec<String>,
    pub(super) computes_on_cpu: bool,
}

pub(super) struct Fleet {
    pub(super) address: String,
    pub(super) health: FleetHealth,
    /// This machine's clock before and after the request for `health`.
    pub(super) asked_ms: RangeInclusive<u64>,
    /// `None` for a coordinator without logins.
    pub(super) user: Fact<Option<(String, Role)>>,
    /// Result of verifying the coordinator as Python and curl do; `None` without TLS.
    pub(super) certificate: Option<Fact<()>>,
    pub(super) agents: Fact<Vec<AgentView>>,
    pub(super) failing_autoscalers: Fact<Vec<String>>,
    pub(super) backup: Fact<LastBackup>,
    /// Stored bytes that the user may see; `None` unless a coordinator's disk has a problem.
    pub(super) stored: Option<Fact<StoredBytes>>,
}

/// Reason why nothing is known about the fleet.
pub(super) enum NoFleet {
    Unreachable(Failure),
    /// The login is missing, damaged or refused.
    Login(Failure),
    /// The coordinator has another protocol number.
    OtherProtocol(Failure),
}
