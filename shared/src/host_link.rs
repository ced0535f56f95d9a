//! Measurements of the way from a machine's memory to its GPU, by the self-test.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ByteSize;

/// Rates that a bus can have, with a wide margin: 1 MB/s to 10 TB/s.
const BUS_BYTES_PER_SECOND: RangeInclusive<u64> = 1_000_000..=10_000_000_000_000;

/// Smallest change of a machine's used memory that an agent reports, and that the log records.
pub const HOST_BYTES_CHANGE_MIN: u64 = 512 << 20;

/// Speed and size of the host memory from which a GPU can stream. By default, nothing is measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HostLink {
    /// Rate of copies from page-locked memory to the GPU; `null` if it was not measured.
    pub bus_bytes_per_second: Option<u64>,
    /// Most memory that the driver locks for a process; `null` if it was not measured, or no limit
    /// was met.
    #[schemars(with = "serde_json::Value")]
    pub lockable_bytes: Option<ByteSize>,
    // The self-test does not set it.
    /// `true` if the agent offers all memory of its machine, so that
    /// [the owner's reserve](fleet-rules.md#host-memory) counts; otherwise absent. A limit of
    /// Slurm, a control group or the owner is already a share.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub whole_machine: bool,
    // The coordinator derives it from `AgentSite::host_bytes_used`.
    /// Memory of such a machine that other programs than the fleet's jobs use; absent for other
    /// agents.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "serde_json::Value")]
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
