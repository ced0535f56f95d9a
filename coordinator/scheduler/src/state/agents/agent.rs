//! Stored data of an agent.

use fleetune_shared::protocol::{PROTOCOL, ProgramVersion, mismatch};
use fleetune_shared::{AgentName, Availability, ByteSize, Device, GpuFamily, Offer};
use serde::{Deserialize, Serialize};

use crate::state::{Allocations, Health};

/// Agent with one GPU and one owner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Agent {
    /// Unique name.
    pub name: AgentName,
    /// Hash of the key that authenticates its sessions.
    pub key_hash: [u8; 32],
    /// Identifier of the data folder and machine boot of the last process; 0 if unknown.
    #[serde(default)]
    pub instance: u64,
    /// Offered resources.
    pub offer: Offer,
    /// Whether it gets no new jobs.
    pub draining: bool,
    /// Whether a user paused it.
    #[serde(default)]
    pub paused: bool,
    /// `false` after more than one lease of silence.
    pub present: bool,
    /// Fleetune version; empty in old logs.
    #[serde(default)]
    pub version: String,
    /// Protocol number at the last join; `None` if the agent sent none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<u32>,
    /// Time of the last join.
    #[serde(default)]
    pub joined_ms: u64,
    /// Machine failures.
    #[serde(default)]
    pub health: Health,
    /// Reservations on its GPU.
    #[serde(skip)]
    pub allocations: Allocations,
    /// GPU family, cached from the offer because plans read it often.
    #[serde(skip)]
    pub family: GpuFamily,
}

impl Agent {
    /// Returns the availability set by the owner: paused by a user, or as reported by the agent.
    #[must_use]
    pub fn owner_availability(&self) -> &Availability {
        if self.paused { &Availability::Paused } else { &self.offer.availability }
    }

    /// Returns the availability of the GPU: as set by the owner, or in backoff after machine failures.
    #[must_use]
    pub fn availability(&self, now_ms: u64) -> &Availability {
        let by_owner = self.owner_availability();
        self.health.backoff(now_ms).filter(|_| by_owner.is_available()).unwrap_or(by_owner)
    }

    /// Returns whether new jobs can be placed on the GPU now.
    #[must_use]
    pub fn accepts_jobs(&self, now_ms: u64) -> bool {
        self.is_schedulable() && self.availability(now_ms).is_available()
    }

    /// Returns whether the agent has another protocol number than the leader, and so gets no new job.
    #[must_use]
    pub fn has_other_protocol(&self) -> bool {
        self.protocol != Some(PROTOCOL)
    }

    /// Returns the version to install; `None` if the agent has the leader's protocol number.
    #[must_use]
    pub fn needed_upgrade(&self) -> Option<String> {
        let version = ProgramVersion { protocol: self.protocol, name: &self.version };
        mismatch(("the agent", version), ("the coordinator", ProgramVersion::OWN))
    }

    /// Says why the agent has declined a job. The text continues its name.
    #[must_use]
    pub fn why_declined(&self) -> String {
        match self.needed_upgrade() {
            Some(upgrade) => format!("takes no new job: {upgrade}"),
            None if self.offer.gpu.device == Device::Cuda => {
                "has banned a GPU kernel that this job needs".into()
            }
            None => "cannot read this job".into(),
        }
    }

    /// Returns the maximum number of concurrent jobs.
    #[must_use]
    pub fn jobs_max(&self) -> u32 {
        if self.health.is_on_probation() { 1 } else { self.offer.jobs_max() }
    }

    /// Returns whether new jobs can be placed while the GPU is available.
    #[must_use]
    pub fn is_schedulable(&self) -> bool {
        self.present && !self.draining
    }

    /// Returns the memory available to new jobs: total − margin − memory used by others −
    /// reservations.
    #[must_use]
    pub fn vram_bytes_available(&self) -> ByteSize {
        ByteSize(self.offer.usable().0.saturating_sub(self.allocations.vram_bytes))
    }

    /// Returns the memory that other processes use, or 0 without a connection: an agent that shuts
    /// down reports all memory as used, so that it gets no more jobs.
    pub(crate) fn vram_bytes_foreign(&self, connected: bool) -> ByteSize {
        if connected { self.offer.vram_bytes_foreign } else { ByteSize(0) }
    }

    /// Returns whether the GPU accepts another job beside its current ones.
    #[must_use]
    pub fn has_slot(&self) -> bool {
        self.allocations.jobs() < self.offer.jobs_max()
    }

    /// Replaces the offered resources.
    pub(in crate::state) fn set_offer(&mut self, offer: Offer) {
        self.family = GpuFamily::of(&offer.gpu);
        self.offer = offer;
    }
}
