//! Snapshots that can be sampled. The trainer cannot choose them, because a replay has no samples.

use fleetune_shared::loop_commands::SNAPSHOTS_MAX;

/// Ids of snapshots, the least recently made or used first.
#[derive(Debug, Default)]
pub(super) struct Snapshots(Vec<u64>);

impl Snapshots {
    /// Records the use of a snapshot. Returns `false` if it has expired.
    pub(super) fn touch(&mut self, id: u64) -> bool {
        let Some(at) = self.0.iter().position(|kept| *kept == id) else { return false };
        self.0[at..].rotate_left(1);
        true
    }

    /// Expires a snapshot if another would exceed the limit, and returns the rest.
    pub(super) fn evict(&mut self) -> Vec<u64> {
        if self.0.len() == SNAPSHOTS_MAX {
            self.0.remove(0);
        }
        self.0.clone()
    }

    pub(super) fn add(&mut self, id: u64) {
        self.0.push(id);
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.0.retain(|kept| *kept != id);
    }
}
