//! Announcements to the fleet of the GPUs that the autoscaler can bring.

use fleetune_shared::internal::Announcement;
use serde::{Deserialize, Serialize};

use crate::limits::AUTOSCALE_ANNOUNCE_EVERY;

/// Last announcement that the fleet has answered. Each one is an entry of the fleet's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Announced {
    pub(super) announcement: Announcement,
    pub(super) at_ms: u64,
}

impl Announced {
    /// Returns whether `announcement` need not be sent now.
    pub(super) fn covers(&self, announcement: &Announcement, now_ms: u64) -> bool {
        let until_ms = self.at_ms.saturating_add(AUTOSCALE_ANNOUNCE_EVERY.as_millis() as u64);
        self.announcement == *announcement && (self.at_ms..until_ms).contains(&now_ms)
    }
}
