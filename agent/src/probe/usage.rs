//! Use of a GPU as its driver reports it, before anything is attributed to trainers or others.

use std::collections::BTreeMap;

use fleetune_shared::{ByteSize, Telemetry};

/// Answers of the driver at one time.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// Memory in use, without the driver's own.
    pub(super) used_bytes: ByteSize,
    pub(super) free_bytes: ByteSize,
    /// Processes by the driver's ID for them; `None` if it has no list.
    pub(super) processes: Option<BTreeMap<u32, ListedProcess>>,
    /// Utilisation in percent by the driver's ID of a process, from the samples since the last
    /// measurement. Empty if no sample is new, and `None` if the driver has no samples.
    pub(super) samples: Option<BTreeMap<u32, u32>>,
    /// Whether the GPU is in an idle power state.
    pub(super) is_idle: bool,
    pub(super) telemetry: Telemetry,
    pub(super) celsius_slowdown: Option<u32>,
    pub(super) xid: Option<u64>,
}

/// Entry in the driver's list of compute processes, of graphics processes, or in both.
#[derive(Debug, Default)]
pub(super) struct ListedProcess {
    pub(super) name: Option<String>,
    pub(super) vram_bytes: Option<ByteSize>,
    pub(super) computes: bool,
    pub(super) draws: bool,
    /// Process group of the process that has this ID in the agent's namespace.
    pub(super) group: Option<u32>,
    /// Whether the ID certainly means that process, because the agent is in the host's namespace.
    pub(super) is_local: bool,
}
