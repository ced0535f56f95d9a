//! Places of the recurrent states of the sequences that run.

use super::queue::SequenceId;

/// The owner of each slot.
#[derive(Debug, Default)]
pub(super) struct Slots(Vec<SequenceId>);

impl Slots {
    /// Returns the slot of `id`. A sequence without one gets the first whose owner no longer `runs`, so there
    /// are never more slots than sequences ran at a time.
    pub(super) fn of(&mut self, id: SequenceId, runs: impl Fn(SequenceId) -> bool) -> usize {
        let owners = &mut self.0;
        let own = owners.iter().position(|owner| *owner == id);
        let slot =
            own.or_else(|| owners.iter().position(|owner| !runs(*owner))).unwrap_or(owners.len());
        owners.resize(owners.len().max(slot + 1), id);
        owners[slot] = id;
        slot
    }

    /// Returns the number of slots that were ever used.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}
