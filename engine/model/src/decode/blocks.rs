//! Which blocks of the KV cache are in use, and which hold a prefix that may be needed again
//! (PagedAttention, arXiv 2309.06180). Pure: it knows numbers of blocks, and no tensors.

use std::collections::{BTreeMap, HashMap};

use fleetune_data::tokens::Tokens;

/// Name of the content of a full block: its tokens, all tokens before them, and the adapter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Prefix([u8; 32]);

impl Prefix {
    /// Returns the empty prefix of the sequences that have the same keys for the same tokens.
    pub(super) fn root(adapter: u64, salt: u64, long_rope: bool) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&adapter.to_le_bytes());
        bytes[8..16].copy_from_slice(&salt.to_le_bytes());
        bytes[16] = u8::from(long_rope);
        Self(bytes)
    }

    /// Returns the prefix that ends with the block of `tokens`.
    pub(super) fn followed_by(self, tokens: &Tokens<impl AsRef<[u32]>>) -> Self {
        Self(tokens.hash_after(&self.0))
    }
}

#[derive(Clone, Debug, Default)]
struct Block {
    /// Sequences that use it.
    users: u32,
    prefix: Option<Prefix>,
    /// Its key in [`BlockPool::unused`], while it is there.
    released: u64,
}

/// Allocator of blocks. A block that no sequence uses keeps its prefix until it is needed.
#[derive(Debug)]
pub(super) struct BlockPool {
    /// The blocks that the cache must have.
    blocks: Vec<Block>,
    limit: usize,
    /// Blocks without content.
    free: Vec<u32>,
    /// Blocks with a prefix and no user, least recently used first.
    unused: BTreeMap<u64, u32>,
    by_prefix: HashMap<Prefix, u32>,
    releases: u64,
}

/// Blocks of a cache that grows on demand, at first.
const BLOCKS_MIN: usize = 4;

impl BlockPool {
    /// Creates an empty pool that may grow to `limit` blocks.
    pub(super) fn new(limit: usize) -> Self {
        let (unused, by_prefix) = Default::default();
        Self { blocks: Vec::new(), limit, free: Vec::new(), unused, by_prefix, releases: 0 }
    }

    /// Returns the number of blocks that the cache must have.
    pub(super) fn capacity(&self) -> usize {
        self.blocks.len()
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the number of blocks that sequences use.
    pub(super) fn used(&self) -> usize {
        self.blocks.len() - self.free.len() - self.unused.len()
    }

    /// Returns the number of blocks that [`Self::allocate`] can still give.
    pub(super) fn available(&self) -> usize {
        self.limit - self.used()
    }

    /// Grows to `capacity` blocks, or to the limit.
    pub(super) fn grow(&mut self, capacity: usize) {
        let new = self.blocks.len()..capacity.clamp(self.blocks.len(), self.limit);
        self.blocks.resize(new.end, Block::default());
        self.free.extend(new.rev().map(|block| block as u32));
    }

    /// Returns a block for one sequence to write. The pool forgets old prefixes before it grows.
    pub(super) fn allocate(&mut self) -> Option<u32> {
        if self.free.is_empty() && self.unused.is_empty() {
            self.grow((2 * self.capacity()).max(BLOCKS_MIN));
        }
        let id = self.free.pop().or_else(|| Some(self.unused.pop_first()?.1))?;
        let block = &mut self.blocks[id as usize];
        if let Some(prefix) = block.prefix.take() {
            self.by_prefix.remove(&prefix);
        }
        block.users = 1;
        Some(id)
    }

    /// Returns the block that holds `prefix`.
    pub(super) fn find(&self, prefix: Prefix) -> Option<u32> {
        self.by_prefix.get(&prefix).copied()
    }

    pub(super) fn is_used(&self, id: u32) -> bool {
        self.blocks[id as usize].users > 0
    }

    /// Adds a user to a block that [`Self::find`] returned.
    pub(super) fn share(&mut self, id: u32) {
        let block = &mut self.blocks[id as usize];
        if block.users == 0 {
            self.unused.remove(&block.released);
        }
        block.users += 1;
    }

    /// Lets other sequences find a full block, unless another one holds the same prefix.
    pub(super) fn publish(&mut self, id: u32, prefix: Prefix) {
        if *self.by_prefix.entry(prefix).or_insert(id) == id {
            self.blocks[id as usize].prefix = Some(prefix);
        }
    }

    /// Removes a user from a block.
    pub(super) fn release(&mut self, id: u32) {
        let block = &mut self.blocks[id as usize];
        block.users -= 1;
        match (block.users, block.prefix) {
            (0, None) => self.free.push(id),
            (0, Some(_)) => {
                self.releases += 1;
                block.released = self.releases;
                self.unused.insert(self.releases, id);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_prefix_is_forgotten_first() {
        let mut pool = BlockPool::new(3);
        let prefixes =
            [1, 2, 3].map(|token| Prefix::root(0, 0, false).followed_by(&Tokens::from([token])));
        let blocks = prefixes.map(|prefix| {
            let block = pool.allocate().unwrap();
            pool.publish(block, prefix);
            block
        });
        assert_eq!((pool.allocate(), pool.available()), (None, 0));
        blocks.into_iter().for_each(|block| pool.release(block));
        pool.share(blocks[0]);
        pool.release(blocks[0]);
        assert_eq!(pool.allocate(), Some(blocks[1]));
        assert_eq!(prefixes.map(|it| pool.find(it)), [Some(blocks[0]), None, Some(blocks[2])]);
    }

    #[test]
    fn adapters_and_earlier_tokens_are_part_of_a_prefix() {
        let of = |adapter, first| {
            Prefix::root(adapter, 0, false)
                .followed_by(&Tokens::from([first]))
                .followed_by(&Tokens::from([9]))
        };
        assert_eq!(of(1, 5), of(1, 5));
        assert_ne!(of(1, 5), of(2, 5));
        assert_ne!(of(1, 5), of(1, 6));
    }
}
