//! One state of the fleet, whose blobs are safe from garbage collection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fleetune_scheduler::state::State;
use fleetune_shared::BlobHash;

use crate::coordinator::Coordinator;
use crate::copies::Pinned;
use crate::fleet_state::FleetState;

pub(super) struct Snapshot {
    pub(super) fleet: Arc<FleetState>,
    /// Size of each blob that the state needs.
    pub(super) blobs: BTreeMap<BlobHash, u64>,
    pub(super) taken_ms: u64,
    _pinned: Pinned,
}

impl Snapshot {
    /// Takes the leader's current state. Visits all jobs, and blocks.
    pub(super) fn take(coordinator: &Coordinator) -> Self {
        loop {
            let removals = coordinator.blobs.removals();
            let (fleet, taken_ms) = (coordinator.node.state(), coordinator.clock.now_ms());
            let blobs = blobs_of(&fleet.state);
            let pinned = coordinator.copies.confirmations.pin(blobs.keys().copied().collect());
            // A collection that has begun does not know the pins, but keeps what is marked since.
            coordinator.blobs.mark_referenced(&blobs.keys().copied().collect());
            // Otherwise, a collection may have seen a later state before the mark.
            if coordinator.blobs.removals() == removals {
                return Self { fleet, blobs, taken_ms, _pinned: pinned };
            }
        }
    }
}

/// Returns the size of each blob that a state needs.
pub(super) fn blobs_of(state: &State) -> BTreeMap<BlobHash, u64> {
    let mut blobs = BTreeMap::new();
    // Jobs share most files, and `collect` would first list them all.
    for file in state.files_needed(&BTreeSet::new()) {
        blobs.insert(file.blob, file.bytes.0);
    }
    blobs
}
