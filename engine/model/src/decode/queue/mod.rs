//! Choice of the tokens of the next pass (continuous batching). Pure: no model and no clock.
//!
//! 1. Every running answer gets its next token. If blocks run out, the youngest gives up its own
//!    and is computed again later.
//! 2. Prompts get the rest of the pass, in chunks.
//! 3. Waiting requests enter within the token budget, those of the adapter with the fewest tokens served
//!    first (virtual token counters, arXiv 2401.00588).

mod sequence;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use fleetune_spec::{DecodeLimits, KV_BLOCK_TOKENS};

use self::sequence::Sequence;
use super::blocks::BlockPool;

/// Number of a request in its decoder. Later requests have larger numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SequenceId(pub u64);

/// What the queue must know of the model.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shape {
    /// Keys that a token attends to, if all layers have a window.
    pub(super) window: Option<usize>,
    /// Length beyond which all keys of a sequence are rotated by other angles (LongRoPE).
    pub(super) short_rope_tokens: Option<usize>,
    /// Whether sequences have states besides their blocks, so that none can start from cached blocks.
    pub(super) recurrent: bool,
}

/// Tokens of one sequence in the next pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Planned {
    pub(super) id: SequenceId,
    pub(super) positions: Range<usize>,
}

/// The sequences of one adapter.
#[derive(Debug, Default)]
struct Group {
    /// Tokens of prompts plus twice the generated tokens.
    served: u64,
    waiting: VecDeque<SequenceId>,
    /// Running and waiting.
    sequences: usize,
}

/// Whether a waiting sequence enters.
enum Entry {
    Entered,
    /// A running sequence computes its next block.
    Later,
    NoBlocks,
}

#[derive(Debug)]
pub(super) struct Queue {
    pub(super) pool: BlockPool,
    limits: DecodeLimits,
    shape: Shape,
    sequences: BTreeMap<SequenceId, Sequence>,
    /// In the order in which they entered.
    running: Vec<SequenceId>,
    groups: BTreeMap<u64, Group>,
    submitted: u64,
    pub(super) preemptions: u64,
}

impl Queue {
    pub(super) fn new(limits: DecodeLimits, shape: Shape) -> Self {
        let (sequences, running, groups) = Default::default();
        let pool = BlockPool::new(limits.cache_blocks());
        Self { pool, limits, shape, sequences, running, groups, submitted: 0, preemptions: 0 }
    }

    /// Adds a prompt that is not empty and fits the context. Unless it `shares` blocks, all its
    /// tokens are computed.
    pub(super) fn submit(
        &mut self,
        prompt: Vec<u32>,
        (adapter, salt): (u64, u64),
        shares: bool,
    ) -> SequenceId {
        self.submitted += 1;
        let id = SequenceId(self.submitted);
        let long_rope = self.is_long(prompt.len());
        let shares = shares && !self.shape.recurrent;
        let mut sequence = Sequence::new(prompt, (adapter, salt), self.shape.window, shares);
        sequence.name_blocks(long_rope);
        self.sequences.insert(id, sequence);
        // An adapter gains no credit while it has no request.
        let served = self.groups.values().map(|group| group.served).min().unwrap_or(0);
        let group = self.groups.entry(adapter).or_insert(Group { served, ..Group::default() });
        group.waiting.push_back(id);
        group.sequences += 1;
        id
    }

    /// Removes a sequence, if it exists, and releases its blocks.
    pub(super) fn remove(&mut self, id: SequenceId) {
        let Some(mut sequence) = self.sequences.remove(&id) else { return };
        sequence.release(&mut self.pool);
        self.running.retain(|other| *other != id);
        let group = self.group(sequence.adapter);
        group.waiting.retain(|other| *other != id);
        group.sequences -= 1;
        if group.sequences == 0 {
            self.groups.remove(&sequence.adapter);
        }
    }

    /// Returns a sequence that was submitted and not removed.
    pub(super) fn get(&self, id: SequenceId) -> &Sequence {
        &self.sequences[&id]
    }

    pub(super) fn is_running(&self, id: SequenceId) -> bool {
        self.running.contains(&id)
    }

    /// Returns the number of running and of waiting sequences.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.running.len(), self.sequences.len() - self.running.len())
    }

    /// Returns the tokens of the next pass, sorted by adapter, and allocates their blocks. It is
    /// empty only if the queue is.
    pub(super) fn plan(&mut self) -> Vec<Planned> {
        let preemptions = self.preemptions;
        self.allocate_for_running();
        let pending: usize = self.running.iter().map(|id| self.get(*id).pending()).sum();
        if self.preemptions == preemptions || self.running.is_empty() {
            self.admit(self.limits.batch_tokens.saturating_sub(pending));
        }
        let mut order = self.running.clone();
        order.sort_by_key(|id| self.get(*id).pending() > 1);
        let (mut plan, mut budget) = (Vec::new(), self.limits.batch_tokens);
        for id in order {
            let sequence = self.get(id);
            let count = sequence.pending().min(budget);
            budget -= count;
            if count > 0 {
                plan.push(Planned { id, positions: sequence.computed..sequence.computed + count });
            }
        }
        plan.sort_by_key(|planned| self.get(planned.id).adapter);
        plan
    }

    /// Notes that a pass computed the tokens of `planned`.
    pub(super) fn advance(&mut self, planned: &Planned) {
        if let Some(sequence) = self.sequences.get_mut(&planned.id) {
            sequence.advance(&mut self.pool, planned.positions.len());
        }
    }

    /// Appends a generated token to a running sequence.
    pub(super) fn push(&mut self, id: SequenceId, token: u32) {
        let long_rope = self.is_long(self.get(id).tokens.len() + 1);
        let Some(sequence) = self.sequences.get_mut(&id) else { return };
        sequence.tokens.push(token);
        sequence.shares = !self.shape.recurrent;
        if long_rope != sequence.long_rope {
            // As in transformers, the whole sequence is computed again with the other angles.
            sequence.release(&mut self.pool);
        }
        sequence.name_blocks(long_rope);
        let adapter = sequence.adapter;
        self.group(adapter).served += 2;
    }

    fn is_long(&self, tokens: usize) -> bool {
        self.shape.short_rope_tokens.is_some_and(|short| tokens > short)
    }

    fn group(&mut self, adapter: u64) -> &mut Group {
        self.groups.entry(adapter).or_default()
    }

    /// Gives each running sequence the blocks for its tokens, the oldest first, at the cost of the
    /// youngest.
    fn allocate_for_running(&mut self) {
        let mut done = 0;
        while let Some(sequence) = self.running.get(done).and_then(|id| self.sequences.get_mut(id))
        {
            if sequence.allocate(&mut self.pool) {
                done += 1;
            } else {
                self.preempt_youngest();
            }
        }
    }

    fn preempt_youngest(&mut self) {
        let Some(id) = self.running.pop() else { return };
        let Some(sequence) = self.sequences.get_mut(&id) else { return };
        sequence.release(&mut self.pool);
        let adapter = sequence.adapter;
        self.group(adapter).waiting.push_front(id);
        self.preemptions += 1;
    }

    /// Lets waiting sequences enter until they fill `budget` tokens of the pass.
    fn admit(&mut self, mut budget: usize) {
        let mut later = BTreeSet::new();
        while budget > 0 && self.running.len() < self.limits.sequences {
            let groups = self.groups.iter().filter(|(adapter, _)| !later.contains(*adapter));
            let first =
                groups.filter_map(|(_, group)| Some((group.served, *group.waiting.front()?)));
            let Some((_, id)) = first.min() else { return };
            let adapter = self.get(id).adapter;
            match self.enter(id) {
                // Nobody overtakes, or a long prompt could wait for ever.
                Entry::NoBlocks => return,
                Entry::Later => drop(later.insert(adapter)),
                Entry::Entered => {
                    let pending = self.get(id).pending();
                    budget = budget.saturating_sub(pending);
                    let group = self.group(adapter);
                    group.served += pending as u64;
                    group.waiting.pop_front();
                    self.running.push(id);
                }
            }
        }
    }

    fn enter(&mut self, id: SequenceId) -> Entry {
        let sequence = self.get(id);
        let (places, cached) = sequence.find_cached(&self.pool);
        if self.running.iter().any(|other| sequence.can_wait_for(self.get(*other), places.end)) {
            return Entry::Later;
        }
        let revived = cached.iter().filter(|block| !self.pool.is_used(**block)).count();
        let new = sequence.tokens.len().div_ceil(KV_BLOCK_TOKENS) - places.end;
        // One spare block for each running answer, so that entering causes no preemption at once.
        if revived + new + self.running.len() > self.pool.available() {
            return Entry::NoBlocks;
        }
        if let Some(sequence) = self.sequences.get_mut(&id) {
            sequence.begin(&mut self.pool, (places, cached));
            sequence.allocate(&mut self.pool);
        }
        Entry::Entered
    }
}
