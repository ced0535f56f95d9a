//! The rule by which callers share the places and the memory of a server.
//!
//! A caller may hold three quarters of what the other callers leave, and each of its clients three
//! quarters of what the other clients leave of that. So there is always something left for a
//! newcomer, and those who keep asking end up with equal parts.

use std::collections::HashMap;
use std::sync::Arc;

use axum::http::StatusCode;
use fleetune_model::decode::Owner;
use parking_lot::Mutex;

use crate::error::ApiError;

/// Clients of each caller that the server itself uses: for requests that are not parsed yet, and
/// for answers that outgrow their reservation. New requests of one client cannot fill these.
pub(super) const ARRIVING: u64 = 0;
const GROWING: u64 = 1;

/// Amounts of one resource by owner.
pub(crate) struct Shares {
    /// What a client may hold while it is the only one. All together hold at most 16/9 of it.
    pub(super) alone: usize,
    name: &'static str,
    held: Mutex<HashMap<Owner, usize>>,
}

/// Part of a resource, until it is dropped.
pub(crate) struct Lease {
    pub(super) shares: Arc<Shares>,
    pub(super) owner: Owner,
    pub(super) amount: usize,
}

impl Shares {
    pub(super) fn new(name: &'static str, alone: usize) -> Arc<Self> {
        Arc::new(Self { alone, name, held: Mutex::default() })
    }

    pub(super) fn take(self: &Arc<Self>, owner: Owner, amount: usize) -> Result<Lease, ApiError> {
        let mut lease = Lease { shares: self.clone(), owner, amount: 0 };
        lease.grow_to(amount).map(|()| lease)
    }

    pub(crate) fn used(&self) -> usize {
        self.held.lock().values().sum()
    }
}

impl Lease {
    /// Holds at least `amount` from now on, or refuses without waiting.
    pub(crate) fn grow_to(&mut self, amount: usize) -> Result<(), ApiError> {
        if amount <= self.amount {
            return Ok(());
        }
        let (more, mut held) = (amount - self.amount, self.shares.held.lock());
        let weighed = |(other, amount): (&Owner, &usize)| match other {
            _ if other.caller != self.owner.caller => 9 * amount,
            _ if other.client != self.owner.client => 12 * amount,
            _ => 16 * amount,
        };
        if held.iter().map(weighed).sum::<usize>().div_ceil(16) + more > self.shares.alone {
            let why = format!(
                "your share of the server's {} is in use; try again when answers have ended",
                self.shares.name
            );
            return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, "queue_full", why));
        }
        *held.entry(self.owner).or_default() += more;
        self.amount = amount;
        Ok(())
    }

    /// Returns an empty lease of the same caller, for what was not known at admission.
    pub(crate) fn for_growth(&self) -> Self {
        let owner = Owner { client: GROWING, ..self.owner };
        Self { shares: self.shares.clone(), owner, amount: 0 }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut held = self.shares.held.lock();
        let left = held.remove(&self.owner).unwrap_or(0) - self.amount;
        if left > 0 {
            held.insert(self.owner, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(shares: &Arc<Shares>, caller: u64, client: u64) -> Vec<Lease> {
        std::iter::from_fn(|| shares.take(Owner { caller, client }, 1).ok()).collect()
    }

    #[test]
    fn no_number_of_clients_takes_the_part_of_another_caller() {
        let shares = Shares::new("queue", 288);
        let mut all: Vec<_> = (0..100).map(|client| fill(&shares, 0, client)).collect();
        assert_eq!((all[0].len(), all[1].len(), fill(&shares, 1, 0).len()), (288, 72, 72));
        all.extend((1..100).map(|caller| fill(&shares, caller, 0)));
        assert!(shares.used() <= 512);
        drop(all);
        assert!(shares.held.lock().is_empty());
    }

    #[test]
    fn callers_that_keep_asking_get_equal_parts() {
        let (shares, mut held) = (Shares::new("queue", 1000), [const { Vec::new() }; 3]);
        for caller in (0..3).cycle().take(300) {
            held[caller].truncate(held[caller].len() * 9 / 10);
            held[caller].extend(fill(&shares, caller as u64, 0));
        }
        assert!(held.iter().all(|own| own.len().abs_diff(470) < 5));
    }
}
