//! Choice of the tokens of the next pass (continuous batching). Pure: no model and no clock.
//!
//! 1. Every running answer gets its next token. If blocks run out, the youngest answer of the owner
//!    with the most gives up its own and is computed again later.
//! 2. Prompts get the rest of the pass, in chunks. A chunk grows to the end of an image whose tokens see
//!    each other. Estimates count on the bound of `ImageMask::extra_pass_tokens` for that.
//! 3. Waiting requests enter within the token budget: first those of the owner with the fewest
//!    places, then with the fewest tokens served (virtual token counters, arXiv 2401.00588). One that
//!    has waited for long takes the place of an owner with at least two more.
//! 4. Short prompts overtake long ones, and get up to half of the tokens for prompts. A long prompt is
//!    at least twice as long, without counting its cached part.
//! 5. A recurrent model continues only from saved states. A chunk ends, and saves them, at the last
//!    block that its prompt has in common with the cache, or with the next request of an owner.

mod owners;
mod sequence;
mod slots;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use fleetune_data::tokens::Tokens;
use fleetune_spec::{DecodeLimits, KV_BLOCK_TOKENS};

use self::owners::Holdings;
pub use self::owners::Owner;
use self::sequence::{Sequence, Turn};
use self::slots::Slots;
pub(super) use self::slots::StateCopy;
use super::blocks::BlockPool;

/// Passes that a request waits for a place to become free. Taking one may cost a recomputation.
const PATIENCE: u64 = 16;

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
    /// Slots that hold the states of prompts when all places are taken; `None` if the model has no states.
    pub(super) prompt_states: Option<usize>,
}

impl Shape {
    /// Returns whether a sequence can begin with cached blocks.
    fn shares(self) -> bool {
        self.prompt_states != Some(0)
    }
}

/// Tokens of one sequence in the next pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Planned {
    pub(super) id: SequenceId,
    pub(super) positions: Range<usize>,
}

/// The sequences of one owner.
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
    /// No place is free, or too few blocks.
    NoRoom,
}

#[derive(Debug)]
pub(super) struct Queue {
    pub(super) pool: BlockPool,
    pub(super) slots: Slots,
    limits: DecodeLimits,
    shape: Shape,
    sequences: BTreeMap<SequenceId, Sequence>,
    /// In the order in which they entered.
    running: Vec<SequenceId>,
    groups: BTreeMap<Owner, Group>,
    passes: u64,
    submitted: u64,
    pub(super) preemptions: u64,
}

impl Queue {
    pub(super) fn new(limits: DecodeLimits, shape: Shape) -> Self {
        let (sequences, running, groups) = Default::default();
        let pool = BlockPool::new(limits.cache_blocks());
        Self {
            pool,
            slots: Slots::new(limits.sequences + shape.prompt_states.unwrap_or(0)),
            limits,
            shape,
            sequences,
            running,
            groups,
            passes: 0,
            submitted: 0,
            preemptions: 0,
        }
    }

    /// Adds a prompt that is not empty and fits the context. Unless it `shares` blocks, all its
    /// tokens are computed. Without an owner it is part of a batch, which its adapter owns.
    pub(super) fn submit(
        &mut self,
        prompt: Tokens,
        (adapter, salt): (u64, u64),
        shares: bool,
        owner: Option<Owner>,
    ) -> SequenceId {
        self.submitted += 1;
        let id = SequenceId(self.submitted);
        let long_rope = self.is_long(prompt.len());
        let shares = shares && self.shape.shares();
        let may_overtake = owner.is_some();
        let owner = owner.unwrap_or(Owner { caller: 0, client: adapter });
        let turn =
            Turn { owner, since: self.passes, may_overtake, has_overtaken: false, overtaken: 0 };
        let mut sequence = Sequence::new(prompt, (adapter, salt), self.shape.window, shares, turn);
        sequence.name_blocks(long_rope);
        self.sequences.insert(id, sequence);
        // An owner gains no credit while it has no request.
        let served = self.groups.values().map(|group| group.served).min().unwrap_or(0);
        let group = self.groups.entry(owner).or_insert(Group { served, ..Group::default() });
        group.waiting.push_back(id);
        group.sequences += 1;
        id
    }

    /// Lets no pass end inside an image of a sequence.
    pub(super) fn keep_images_whole(&mut self, id: SequenceId) {
        if let Some(sequence) = self.sequences.get_mut(&id) {
            sequence.has_two_way_images = true;
        }
    }

    /// Removes a sequence, if it exists, and releases its blocks.
    pub(super) fn remove(&mut self, id: SequenceId) {
        let Some(mut sequence) = self.sequences.remove(&id) else { return };
        sequence.release(&mut self.pool);
        if self.is_running(id) {
            self.slots.release(sequence.slot);
        }
        self.running.retain(|other| *other != id);
        let group = self.group(sequence.turn.owner);
        group.waiting.retain(|other| *other != id);
        group.sequences -= 1;
        if group.sequences == 0 {
            self.groups.remove(&sequence.turn.owner);
        }
    }

    /// Returns a sequence that was submitted and not removed.
    pub(super) fn get(&self, id: SequenceId) -> &Sequence {
        &self.sequences[&id]
    }

    fn is_running(&self, id: SequenceId) -> bool {
        self.running.contains(&id)
    }

    /// Returns the number of running and of waiting sequences.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.running.len(), self.sequences.len() - self.running.len())
    }

    /// Returns the tokens of the next pass, sorted by adapter, and allocates their blocks. It is
    /// empty only if the queue is.
    pub(super) fn plan(&mut self) -> Vec<Planned> {
        self.passes += 1;
        let preemptions = self.preemptions;
        self.allocate_for_running();
        let pending: usize = self.running.iter().map(|id| self.get(*id).pending()).sum();
        if self.preemptions == preemptions || self.running.is_empty() {
            self.admit(self.limits.batch_tokens.saturating_sub(pending));
            while self.overtake().is_some() {}
        }
        self.prepare_for_next();
        let mut plan = self.divide();
        plan.sort_by_key(|planned| self.get(planned.id).adapter);
        plan
    }

    /// Divides the tokens of a pass among the running sequences.
    fn divide(&self) -> Vec<Planned> {
        let mut parts: Vec<_> = self.running.iter().map(|id| (*id, self.get(*id), 0)).collect();
        parts.sort_by_key(|(_, sequence, _)| sequence.pending() > 1);
        let answers = parts.partition_point(|(_, sequence, _)| sequence.pending() <= 1);
        let mut budget = self.limits.batch_tokens;
        let mut half = budget.saturating_sub(answers) / 2;
        let mut short: Vec<_> =
            parts[answers..].iter_mut().filter(|(_, it, _)| it.turn.has_overtaken).collect();
        short.sort_by_key(|(_, sequence, _)| sequence.pending());
        for (_, sequence, count) in short {
            *count = sequence.pending().min(half);
            (half, budget) = (half - *count, budget - *count);
        }
        let planned = |(id, sequence, count): (SequenceId, &Sequence, usize)| {
            let more = (sequence.pending() - count).min(budget);
            let positions = sequence.computed..sequence.end_of_pass(count + more);
            budget = (budget + count).saturating_sub(positions.len());
            Planned { id, positions }
        };
        parts.into_iter().map(planned).filter(|it| !it.positions.is_empty()).collect()
    }

    /// Notes that a pass computed the tokens of `planned`.
    pub(super) fn advance(&mut self, planned: &Planned) {
        if let Some(sequence) = self.sequences.get_mut(&planned.id) {
            sequence.advance(&mut self.pool, planned.positions.len());
            if let Some(prefix) = sequence.take_stop() {
                self.slots.save(prefix, sequence.slot);
            }
        }
    }

    /// Appends a generated token to a running sequence.
    pub(super) fn push(&mut self, id: SequenceId, token: u32) {
        let long_rope = self.is_long(self.get(id).tokens.len() + 1);
        let Some(sequence) = self.sequences.get_mut(&id) else { return };
        sequence.tokens.push(token);
        sequence.shares = self.shape.shares();
        if long_rope != sequence.long_rope {
            // As in transformers, the whole sequence is computed again with the other angles.
            sequence.release(&mut self.pool);
        }
        sequence.name_blocks(long_rope);
        let owner = sequence.turn.owner;
        self.group(owner).served += 2;
    }

    fn is_long(&self, tokens: usize) -> bool {
        self.shape.short_rope_tokens.is_some_and(|short| tokens > short)
    }

    fn group(&mut self, owner: Owner) -> &mut Group {
        self.groups.entry(owner).or_default()
    }

    fn holdings(&self) -> Holdings {
        Holdings::count(self.running.iter().map(|id| self.get(*id).turn.owner))
    }

    /// Gives each running sequence the blocks for its tokens, the oldest first.
    fn allocate_for_running(&mut self) {
        let mut done = 0;
        while let Some(sequence) = self.running.get(done).and_then(|id| self.sequences.get_mut(id))
        {
            if sequence.allocate(&mut self.pool) {
                done += 1;
            } else if let Some(at) = self.preempt(None) {
                done -= usize::from(at < done);
            }
        }
    }

    /// Lets the youngest sequence of the owner with the most places wait again; for a `taker`, only
    /// if that evens the shares. Returns the index that it had among the running ones.
    fn preempt(&mut self, taker: Option<Owner>) -> Option<usize> {
        let held = self.holdings();
        let owners = self.running.iter().map(|id| self.get(*id).turn.owner).enumerate();
        let givers = owners.filter(|(_, it)| taker.is_none_or(|taker| held.evens(*it, taker)));
        let (at, owner) = givers.max_by_key(|(at, owner)| (held.of(*owner), *at))?;
        let id = self.running.remove(at);
        let sequence = self.sequences.get_mut(&id)?;
        sequence.release(&mut self.pool);
        self.slots.release(sequence.slot);
        let turn = &mut sequence.turn;
        (turn.since, turn.may_overtake, turn.has_overtaken) = (self.passes, false, false);
        self.group(owner).waiting.push_front(id);
        self.preemptions += 1;
        Some(at)
    }

    /// Returns the waiting sequence whose turn it is.
    fn next(&self, skipped: &BTreeSet<Owner>) -> Option<SequenceId> {
        if self.running.len() == self.sequences.len() {
            return None;
        }
        let held = self.holdings();
        let groups = self.groups.iter().filter(|(owner, _)| !skipped.contains(*owner));
        let first = groups.filter_map(|(owner, group)| {
            let id = *group.waiting.front()?;
            let takes_place = self.is_overdue(id) && held.owes(*owner);
            Some((!takes_place, held.of(*owner), group.served, id))
        });
        Some(first.min()?.3)
    }

    fn is_overdue(&self, id: SequenceId) -> bool {
        self.passes - self.get(id).turn.since > PATIENCE
    }

    /// Lets waiting sequences enter in turn until they fill `budget` tokens of the pass.
    fn admit(&mut self, mut budget: usize) {
        let mut later = BTreeSet::new();
        while let Some(id) = self.next(&later) {
            let owner = self.get(id).turn.owner;
            // Answers alone may fill small passes. They then have no place left either.
            if budget == 0 && self.running.iter().any(|id| self.get(*id).pending() > 1) {
                return;
            }
            let mut entry = if budget == 0 { Entry::NoRoom } else { self.enter(id) };
            while matches!(entry, Entry::NoRoom)
                && self.is_overdue(id)
                && self.preempt(Some(owner)).is_some()
            {
                entry = self.enter(id);
            }
            match entry {
                Entry::NoRoom => return,
                Entry::Later => drop(later.insert(owner)),
                Entry::Entered => budget = budget.saturating_sub(self.get(id).pending()),
            }
        }
    }

    /// Lets one prompt enter that has at most half of the tokens of each long one before it, if there
    /// is such a prompt. The next in turn is overtaken once for each place at most.
    fn overtake(&mut self) -> Option<()> {
        let DecodeLimits { batch_tokens, sequences, .. } = self.limits;
        let prompts = self.running.iter().map(|id| self.get(*id).pending()).filter(|it| *it > 1);
        let (long, short): (Vec<_>, Vec<_>) = prompts.partition(|it| *it > batch_tokens / 2);
        if self.running.len() >= sequences.min(batch_tokens)
            || short.iter().sum::<usize>() >= batch_tokens / 2
        {
            return None;
        }
        let next = self.next(&BTreeSet::new())?;
        let limit = long.into_iter().min().unwrap_or(self.get(next).tokens.len()) / 2;
        let waiting = self.sequences.iter().filter(|(_, it)| it.turn.may_overtake);
        let shortest = waiting.min_by_key(|(_, it)| it.tokens.len()).map(|(id, _)| *id);
        let shortest = shortest.filter(|_| self.get(next).turn.overtaken < sequences);
        let id = [next].into_iter().chain(shortest).find(|id| {
            let sequence = self.get(*id);
            let cached = || self.find_cached(sequence).0.end * KV_BLOCK_TOKENS;
            sequence.turn.may_overtake
                && sequence.tokens.len() - cached() <= limit
                && matches!(self.enter(*id), Entry::Entered)
        })?;
        self.sequences.get_mut(&id)?.turn.has_overtaken = true;
        self.sequences.get_mut(&next)?.turn.overtaken += usize::from(id != next);
        Some(())
    }

    /// Returns the cached blocks from which a sequence can continue, and their places in its table.
    fn find_cached(&self, sequence: &Sequence) -> (Range<usize>, Vec<u32>) {
        let has_states = |prefix| self.shape.prompt_states.is_none() || self.slots.has(prefix);
        sequence.find_cached(&self.pool, has_states)
    }

    /// Returns whether a running sequence is about to compute more than `cached` blocks of a waiting one.
    /// In a recurrent model, it will then save its states after the last of these.
    fn wait_for_prompt(&mut self, id: SequenceId, cached: usize) -> bool {
        let sequence = self.get(id);
        let mut others = self.running.iter().map(|other| (self.get(*other), *other));
        if self.shape.prompt_states.is_none() {
            return others.any(|(other, _)| sequence.can_wait_for(other, cached));
        }
        let ahead = others.filter_map(|(other, id)| Some((sequence.common_ahead_of(other)?, id)));
        let Some((blocks, other)) = ahead.max().filter(|(blocks, _)| *blocks > cached) else {
            return false;
        };
        self.sequences.entry(other).and_modify(|other| other.stop_after(blocks));
        true
    }

    /// Lets running prompts save their states for the sequences that are next for their owners.
    fn prepare_for_next(&mut self) {
        let reads_prompt = || self.running.iter().any(|id| self.get(*id).pending() > 1);
        if self.shape.prompt_states.is_none() || !reads_prompt() {
            return;
        }
        let next = self.groups.values().filter_map(|group| group.waiting.front().copied());
        for id in Vec::from_iter(next.take(self.limits.sequences)) {
            self.wait_for_prompt(id, self.find_cached(self.get(id)).0.end);
        }
    }

    fn enter(&mut self, id: SequenceId) -> Entry {
        if self.running.len() >= self.limits.sequences {
            return Entry::NoRoom;
        }
        let (places, cached) = self.find_cached(self.get(id));
        if self.wait_for_prompt(id, places.end) {
            return Entry::Later;
        }
        let sequence = self.get(id);
        let revived = cached.iter().filter(|block| !self.pool.is_used(**block)).count();
        let new = sequence.tokens.len().div_ceil(KV_BLOCK_TOKENS) - places.end;
        // One spare block for each running answer, so that entering causes no preemption at once.
        if revived + new + self.running.len() > self.pool.available() {
            return Entry::NoRoom;
        }
        if let Some(sequence) = self.sequences.get_mut(&id) {
            sequence.slot = self.slots.begin(sequence.prefix_of(places.end));
            sequence.begin(&mut self.pool, (places, cached));
            if self.shape.prompt_states.is_some() {
                sequence.stop_after(sequence.find_cached(&self.pool, |_| true).0.end);
            }
            sequence.allocate(&mut self.pool);
            sequence.turn.may_overtake = false;
            let group = self.groups.entry(sequence.turn.owner).or_default();
            group.served += sequence.pending() as u64;
            group.waiting.retain(|other| *other != id);
            self.running.push(id);
        }
        Entry::Entered
    }
}
