//! The tokens of one answer and the blocks that hold their keys and values.

use std::collections::BTreeSet;
use std::ops::Range;

use fleetune_data::tokens::Tokens;
use fleetune_spec::KV_BLOCK_TOKENS as BLOCK;

use super::owners::Owner;
use crate::decode::blocks::{BlockPool, Prefix};

/// Entry of a block table for a block that the window has left behind.
const BEHIND: u32 = u32::MAX;

/// A prompt with the tokens generated so far.
#[derive(Debug)]
pub(in crate::decode) struct Sequence {
    pub(in crate::decode) tokens: Tokens,
    /// Block of every [`BLOCK`] tokens; empty while the sequence waits.
    pub(in crate::decode) blocks: Vec<u32>,
    /// Slot of its recurrent states while it runs.
    pub(in crate::decode) slot: usize,
    /// Positions beyond `computed` at which a pass ends, so that the states can be saved.
    stops: BTreeSet<usize>,
    pub(super) turn: Turn,
    /// Identity of its adapter.
    pub(super) adapter: u64,
    /// It shares blocks only with sequences of the same salt.
    salt: u64,
    /// Tokens whose keys and values are in the cache.
    pub(super) computed: usize,
    /// Whether it may begin with the blocks of others. Not while it needs the logits of its prompt.
    pub(super) shares: bool,
    /// Whether it is computed with the frequencies of a long sequence (LongRoPE).
    pub(super) long_rope: bool,
    /// Names of the full blocks of `tokens`.
    prefixes: Vec<Prefix>,
    /// See [`super::Shape::window`].
    window: Option<usize>,
    /// Whether the tokens of each of its images see each other, so that no pass may end inside one.
    pub(super) has_two_way_images: bool,
}

/// Standing of a sequence among the others.
#[derive(Debug)]
pub(super) struct Turn {
    pub(super) owner: Owner,
    /// Pass at which it last began to wait.
    pub(super) since: u64,
    /// Whether it may enter out of turn. In a batch, that would gain nothing.
    pub(super) may_overtake: bool,
    pub(super) has_overtaken: bool,
    /// Number of sequences that entered while it was the next.
    pub(super) overtaken: usize,
}

impl Sequence {
    pub(super) fn new(
        tokens: Tokens,
        (adapter, salt): (u64, u64),
        window: Option<usize>,
        shares: bool,
        turn: Turn,
    ) -> Self {
        let (blocks, prefixes, stops) = Default::default();
        Self {
            tokens,
            blocks,
            slot: 0,
            stops,
            turn,
            adapter,
            salt,
            computed: 0,
            shares,
            long_rope: false,
            prefixes,
            window,
            has_two_way_images: false,
        }
    }

    /// Returns the number of tokens that still need a pass.
    pub(super) fn pending(&self) -> usize {
        self.tokens.len() - self.computed
    }

    /// Returns the end of a pass that is offered `count` more tokens. It can be earlier, at a stop, or
    /// later, at the end of an image.
    pub(super) fn end_of_pass(&self, count: usize) -> usize {
        let end = self.stops.first().copied().unwrap_or(usize::MAX).min(self.computed + count);
        if count == 0 || !self.has_two_way_images {
            return end;
        }
        let cut = self.tokens.image_runs().iter().find(|run| run.tokens.contains(&(end - 1)));
        cut.map_or(end, |run| run.tokens.end)
    }

    /// Names the blocks that have become full, and all of them anew if `long_rope` has changed.
    pub(super) fn name_blocks(&mut self, long_rope: bool) {
        if long_rope != self.long_rope {
            self.long_rope = long_rope;
            self.prefixes.clear();
        }
        for block in self.prefixes.len()..self.tokens.len() / BLOCK {
            let tokens = self.tokens.part(block * BLOCK..(block + 1) * BLOCK);
            let before = self.prefixes.last().copied();
            let before = before.unwrap_or(Prefix::root(self.adapter, self.salt, long_rope));
            self.prefixes.push(before.followed_by(&tokens));
        }
    }

    /// Returns the first block that the token at `position` attends to.
    fn first_block(&self, position: usize) -> usize {
        self.window.map_or(0, |window| (position + 1).saturating_sub(window) / BLOCK)
    }

    /// Returns the names of the blocks that it may take from others. The last token is always
    /// computed, for its logits.
    fn sharable(&self) -> &[Prefix] {
        &self.prefixes[..if self.shares { (self.tokens.len() - 1) / BLOCK } else { 0 }]
    }

    /// Returns the blocks of the cache that let it skip the most tokens, and their places in its
    /// table. They end with a prefix that `may_end` accepts.
    pub(super) fn find_cached(
        &self,
        pool: &BlockPool,
        may_end: impl Fn(Prefix) -> bool,
    ) -> (Range<usize>, Vec<u32>) {
        let found: Vec<_> = self.sharable().iter().map(|prefix| pool.find(*prefix)).collect();
        let (mut best, mut after_gap) = (0..0, 0);
        for (end, block) in (1..).zip(&found) {
            let first = self.first_block(end * BLOCK);
            if block.is_none() {
                after_gap = end;
            } else if after_gap <= first && may_end(self.prefixes[end - 1]) {
                best = first..end;
            }
        }
        (best.clone(), found[best].iter().flatten().copied().collect())
    }

    /// Returns whether `other` is about to compute the block `index` of this sequence.
    pub(super) fn can_wait_for(&self, other: &Self, index: usize) -> bool {
        let own = self.sharable().get(index);
        own.is_some() && own == other.prefixes.get(index) && other.computed < (index + 1) * BLOCK
    }

    /// Returns the number of blocks that it could take from `other`, unless that has computed them all.
    pub(super) fn common_ahead_of(&self, other: &Self) -> Option<usize> {
        let pairs = self.sharable().iter().zip(&other.prefixes);
        let common = pairs.take_while(|(own, other)| own == other).count();
        (other.computed < common * BLOCK).then_some(common)
    }

    /// Returns the name of its first `blocks`; `None` for 0.
    pub(super) fn prefix_of(&self, blocks: usize) -> Option<Prefix> {
        Some(self.prefixes[blocks.checked_sub(1)?])
    }

    /// Lets a pass end after its first `blocks`, unless they are computed.
    pub(super) fn stop_after(&mut self, blocks: usize) {
        self.stops.extend(Some(blocks * BLOCK).filter(|end| *end > self.computed));
    }

    /// Removes the stops that it has reached. Returns the name of its computed tokens if they end at one.
    pub(super) fn take_stop(&mut self) -> Option<Prefix> {
        let is_at_stop = self.stops.contains(&self.computed);
        self.stops.retain(|stop| *stop > self.computed);
        self.prefix_of(self.computed / BLOCK).filter(|_| is_at_stop)
    }

    /// Begins with the result of [`Self::find_cached`].
    pub(super) fn begin(
        &mut self,
        pool: &mut BlockPool,
        (places, cached): (Range<usize>, Vec<u32>),
    ) {
        cached.iter().for_each(|block| pool.share(*block));
        self.blocks = std::iter::repeat_n(BEHIND, places.start).chain(cached).collect();
        self.computed = places.end * BLOCK;
    }

    /// Allocates blocks for all tokens. Returns `false` if the pool has too few.
    pub(super) fn allocate(&mut self, pool: &mut BlockPool) -> bool {
        while self.blocks.len() * BLOCK < self.tokens.len() {
            let Some(block) = pool.allocate() else { return false };
            self.blocks.push(block);
        }
        true
    }

    /// Notes that a pass computed `count` more tokens: publishes the blocks that it filled, and
    /// releases those behind the window.
    pub(super) fn advance(&mut self, pool: &mut BlockPool, count: usize) {
        let (from, to) = (self.computed, self.computed + count);
        for index in from / BLOCK..to / BLOCK {
            pool.publish(self.blocks[index], self.prefixes[index]);
        }
        for index in self.first_block(from)..self.first_block(to) {
            pool.release(std::mem::replace(&mut self.blocks[index], BEHIND));
        }
        self.computed = to;
    }

    /// Releases all blocks, the last first, so that the beginning stays cached longest.
    pub(super) fn release(&mut self, pool: &mut BlockPool) {
        let blocks = self.blocks.drain(..).rev().filter(|block| *block != BEHIND);
        blocks.for_each(|block| pool.release(block));
        self.computed = 0;
        self.stops.clear();
    }
}
