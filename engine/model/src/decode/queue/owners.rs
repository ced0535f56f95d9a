//! Who holds how many places in the passes.

use std::collections::BTreeMap;

/// Sender of a request. Callers share a server, and the clients of a caller share its part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner {
    /// Identity that the sender cannot choose, such as a user of the fleet.
    pub caller: u64,
    /// Identity that the caller may choose.
    pub client: u64,
}

/// Numbers of running sequences.
#[derive(Default)]
pub(super) struct Holdings {
    callers: BTreeMap<u64, usize>,
    clients: BTreeMap<Owner, usize>,
}

impl Holdings {
    pub(super) fn count(owners: impl Iterator<Item = Owner>) -> Self {
        let mut all = Self::default();
        for owner in owners {
            *all.callers.entry(owner.caller).or_default() += 1;
            *all.clients.entry(owner).or_default() += 1;
        }
        all
    }

    /// Returns the places of an owner's caller, and its own.
    pub(super) fn of(&self, owner: Owner) -> [usize; 2] {
        [self.callers.get(&owner.caller), self.clients.get(&owner)].map(|it| *it.unwrap_or(&0))
    }

    /// Returns whether [`Self::evens`] holds for any giver.
    pub(super) fn owes(&self, taker: Owner) -> bool {
        let [of_caller, own] = self.of(taker);
        self.callers.values().any(|places| *places > of_caller + 1)
            || self
                .clients
                .iter()
                .any(|(it, places)| it.caller == taker.caller && *places > own + 1)
    }

    /// Returns whether the shares become more even if `giver` leaves a place to `taker`.
    pub(super) fn evens(&self, giver: Owner, taker: Owner) -> bool {
        let level = usize::from(giver.caller == taker.caller);
        self.of(giver)[level] > self.of(taker)[level] + 1
    }
}
