//! Which slots of the recurrent states belong to running sequences, and which hold the states after a
//! prefix. Pure: it knows numbers of slots, and lists the copies that the cache must make.

use std::collections::VecDeque;

use crate::decode::blocks::Prefix;

/// A copy of the states of all layers between two slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::decode) struct StateCopy {
    pub(in crate::decode) from: usize,
    pub(in crate::decode) to: usize,
}

/// Allocator of slots. It forgets a prefix only if it has reached its limit.
#[derive(Debug, Default)]
pub(in crate::decode) struct Slots {
    limit: usize,
    /// Slots that were ever used.
    used: usize,
    free: Vec<usize>,
    /// The slot of each prefix, least recently used first.
    saved: VecDeque<(Prefix, usize)>,
    /// Copies that are due before the next pass, in their order.
    pub(in crate::decode) copies: VecDeque<StateCopy>,
}

impl Slots {
    /// Creates an allocator of `limit` slots. Sequences must leave one of them for each call.
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    pub(in crate::decode) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the number of slots that the cache should have.
    pub(in crate::decode) fn capacity(&self) -> usize {
        self.used.next_power_of_two().min(self.limit)
    }

    /// Returns whether a slot holds the states after `prefix`.
    pub(super) fn has(&self, prefix: Prefix) -> bool {
        self.saved.iter().any(|(known, _)| *known == prefix)
    }

    /// Returns a slot for a sequence, with the states after `prefix` if those are saved.
    pub(super) fn begin(&mut self, prefix: Option<Prefix>) -> usize {
        let at = self.saved.iter().position(|(known, _)| Some(*known) == prefix);
        let source = at.and_then(|at| self.saved.remove(at));
        self.saved.extend(source);
        let to = self.allocate();
        self.copies.extend(source.map(|(_, from)| StateCopy { from, to }));
        to
    }

    /// Saves the states in the slot `from` as those after `prefix`.
    pub(super) fn save(&mut self, prefix: Prefix, from: usize) {
        if !self.has(prefix) {
            let to = self.allocate();
            self.copies.push_back(StateCopy { from, to });
            self.saved.push_back((prefix, to));
        }
    }

    /// Takes back the slot of a sequence.
    pub(super) fn release(&mut self, slot: usize) {
        self.free.push(slot);
    }

    fn allocate(&mut self) -> usize {
        let is_full = self.used >= self.limit;
        let known = self.free.pop().or_else(|| Some(self.saved.pop_front_if(|_| is_full)?.1));
        known.unwrap_or_else(|| {
            self.used += 1;
            self.used - 1
        })
    }
}
