//! Measurements of the way from a machine's memory to its GPU, by the self-test.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::ByteSize;

/// Rates that a bus can have, with a wide margin: 1 MB/s to 10 TB/s.
const BUS_BYTES_PER_SECOND: RangeInclusive<u64> = 1_000_000..=10_000_000_000_000;

/// Smallest change of a machine's used memory that an agent reports, and that the log records.
pub const HOST_BYTES_CHANGE_MIN: u64 = 512 << 20;

/// Speed and size of the host memory from which a GPU can stream. By default, nothing is measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostLink {
    /// Rate of copies from page-locked memory to the GPU; `None` if it was not measured.
    pub bus_bytes_per_second: Option<u64>,
    /// Most memory that the driver locks for a process; `None` if it was not measured, or no limit
    /// was met.
    pub lockable_bytes: Option<ByteSize>,
    /// Whether the agent offers all memory of its machine, and leaves the owner's reserve of it. A limit of
    /// Slurm, a control group or the owner is already a share. The self-test does not set it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub whole_machine: bool,
    /// Memory of a whole machine that other programs than the fleet's jobs use. The coordinator derives it from
    /// [`AgentSite::host_bytes_used`](crate::agent_site::AgentSite::host_bytes_used).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub programs_bytes: Option<ByteSize>,
}

impl HostLink {
    /// Checks that plans can use it.
    ///
    /// # Errors
    /// A message with the rate that no bus has.
    pub fn check(&self) -> Result<(), String> {
        match self.bus_bytes_per_second {
            Some(rate) if !BUS_BYTES_PER_SECOND.contains(&rate) => {
                let (least, most) = BUS_BYTES_PER_SECOND.into_inner();
                Err(format!("expected a bus of {least} to {most} bytes per second, found {rate}"))
            }
            _ => Ok(()),
        }
    }

    /// Describes what is known, as in `bus 3.2 GB/s, locks at most 480.0 MiB`; `None` if nothing is.
    #[must_use]
    pub fn describe(&self) -> Option<String> {
        let bus =
            self.bus_bytes_per_second.map(|rate| format!("bus {:.1} GB/s", rate as f64 / 1e9));
        let limit = self.lockable_bytes.map(|bytes| format!("locks at most {bytes}"));
        let parts = Vec::from_iter(bus.into_iter().chain(limit));
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}
