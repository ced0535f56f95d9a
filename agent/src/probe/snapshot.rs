//! Measured values of a GPU.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::{ByteSize, Telemetry};

/// Measured values of a GPU. A declared GPU has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GpuSnapshot {
    /// Memory used by others, if it is known at this time.
    pub vram_bytes_foreign: Option<ByteSize>,
    /// GPU memory of our trainers and their child processes, by the trainer's process ID, if the
    /// driver reports it.
    pub trainers: BTreeMap<u32, ByteSize>,
    /// Processes on the GPU that are not ours.
    pub foreign_processes: Vec<ForeignProcess>,
    /// `true` if the driver lists processes and their memory. In a container the list may lack those
    /// outside of it.
    pub lists_processes: bool,
    /// GPU utilisation by others in percent, if it is known at this time. It is 0 in an idle power
    /// state.
    pub load_percent: Option<u32>,
    /// Telemetry of the GPU, including the use by our trainers. Absent for a declared GPU.
    pub telemetry: Option<Telemetry>,
    /// Temperature at which the driver throttles the GPU, in °C.
    pub celsius_slowdown: Option<u32>,
    /// Last driver error that was not caused by a program, as NVIDIA's Xid number.
    pub xid: Option<u64>,
}

/// Snapshot with what only the agent itself needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurement {
    pub(crate) snapshot: GpuSnapshot,
    /// Memory used by others. If the snapshot lacks it, this is the best estimate.
    pub(crate) foreign_bytes: ByteSize,
    /// Part of it that no listed process explains.
    pub(crate) unexplained_bytes: ByteSize,
    /// IDs of the foreign processes that are graphics processes.
    pub(crate) graphics: BTreeSet<u32>,
    /// IDs of those that are compute processes. A process may be both.
    pub(crate) compute: BTreeSet<u32>,
    /// `None` unless jobs keep memory from others.
    pub(crate) memory_usage: Option<MemoryUsage>,
}

/// Memory of a GPU on which jobs run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryUsage {
    /// Sum of their reservations.
    pub(crate) reserved_bytes: u64,
    /// Whether each has allocated its reservation and none has just ended. Changes of the following
    /// values are then those of others.
    pub(crate) is_settled: bool,
    pub(crate) free_bytes: u64,
    /// Memory of the listed processes of others.
    pub(crate) listed_bytes: u64,
    /// Memory of no listed process. It includes that of trainers which the driver does not list.
    pub(crate) unlisted_bytes: u64,
}

/// Process on the GPU that is not a trainer of this agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignProcess {
    pub pid: u32,
    /// Name without control characters.
    pub name: Option<String>,
    /// GPU memory, if the driver reports it.
    pub vram_bytes: Option<ByteSize>,
}

/// Prepares a text from the driver or the kernel for display: one line of at most 120 characters.
/// Returns `None` if nothing remains.
pub(super) fn sanitize(text: &str) -> Option<String> {
    let text: String = text.trim().chars().filter(|c| !c.is_control()).take(120).collect();
    (!text.is_empty()).then_some(text)
}
