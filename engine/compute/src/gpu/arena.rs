//! Memory of tensors, cut from a few large allocations of the driver.
//!
//! A freed block is merged with adjacent free blocks of the same segment: the driver refuses copies
//! that span two allocations. A new block is cut from the smallest free block that is large enough.

use std::collections::BTreeMap;

/// Blocks start and end at a multiple of this, as those of the driver.
const ALIGNMENT: u64 = 256;
/// Smallest allocation that is requested from the driver.
const SEGMENT: u64 = 64 << 20;

/// The free and used memory of a GPU.
#[derive(Debug, Default)]
pub(super) struct Arena {
    /// Sizes of free blocks by address.
    free: BTreeMap<u64, u64>,
    /// Sizes of the driver's allocations by address.
    segments: BTreeMap<u64, u64>,
    used: u64,
    peak: u64,
    /// Whether the arena may not grow.
    reserved: bool,
}

impl Arena {
    /// Returns the address of a block of `bytes`. `grow` requests a segment from the driver.
    /// Returns `None` if there is no memory left.
    pub(super) fn allocate(
        &mut self,
        bytes: u64,
        grow: impl Fn(u64) -> Option<u64>,
    ) -> Option<u64> {
        let address = self.allocate_uncounted(bytes, grow)?;
        self.used += size(bytes);
        self.peak = self.peak.max(self.used);
        Some(address)
    }

    /// Like [`Self::allocate`], but the block does not count as used.
    pub(super) fn allocate_uncounted(
        &mut self,
        bytes: u64,
        grow: impl Fn(u64) -> Option<u64>,
    ) -> Option<u64> {
        let bytes = size(bytes);
        match self.cut(bytes) {
            Some(address) => Some(address),
            None if self.reserved => None,
            None => {
                // Close to the limit only the block itself may fit.
                self.grow(bytes.max(SEGMENT), &grow).or_else(|| self.grow(bytes, &grow))?;
                self.cut(bytes)
            }
        }
    }

    /// Requests a segment of `bytes`. Returns `None` if the driver refuses.
    pub(super) fn grow(&mut self, bytes: u64, grow: impl Fn(u64) -> Option<u64>) -> Option<()> {
        let bytes = bytes / ALIGNMENT * ALIGNMENT;
        if bytes > 0 {
            let address = grow(bytes)?;
            self.segments.insert(address, bytes);
            self.free.insert(address, bytes);
        }
        Some(())
    }

    /// Requests no further segment for an allocation.
    pub(super) fn stop_growing(&mut self) {
        self.reserved = true;
    }

    fn cut(&mut self, bytes: u64) -> Option<u64> {
        let fitting = self.free.iter().filter(|(_, size)| **size >= bytes);
        let (&address, &size) = fitting.min_by_key(|(_, size)| **size)?;
        self.free.remove(&address);
        if size > bytes {
            self.free.insert(address + bytes, size - bytes);
        }
        Some(address)
    }

    /// Frees a block that [`Self::allocate`] returned for `bytes`.
    pub(super) fn free(&mut self, address: u64, bytes: u64) {
        self.used -= size(bytes);
        self.free_uncounted(address, bytes);
    }

    /// Frees a block that [`Self::allocate_uncounted`] returned for `bytes`.
    pub(super) fn free_uncounted(&mut self, address: u64, bytes: u64) {
        let mut bytes = size(bytes);
        let end = address + bytes;
        if !self.segments.contains_key(&end)
            && let Some(after) = self.free.remove(&end)
        {
            bytes += after;
        }
        if !self.segments.contains_key(&address)
            && let Some((&before, size)) = self.free.range_mut(..address).next_back()
            && before + *size == address
        {
            *size += bytes;
            return;
        }
        self.free.insert(address, bytes);
    }

    pub(super) fn used(&self) -> u64 {
        self.used
    }

    pub(super) fn peak(&self) -> u64 {
        self.peak
    }

    pub(super) fn reset_peak(&mut self) {
        self.peak = self.used;
    }

    /// Returns the addresses of all segments.
    pub(super) fn segments(&self) -> Vec<u64> {
        self.segments.keys().copied().collect()
    }

    /// Returns the size of all segments.
    pub(super) fn capacity(&self) -> u64 {
        self.segments.values().sum()
    }

    /// Removes the segments without a used block, and returns their addresses.
    pub(super) fn remove_unused_segments(&mut self) -> Vec<u64> {
        let mut unused = self.segments();
        unused.retain(|address| self.free.get(address) == self.segments.get(address));
        for address in &unused {
            self.free.remove(address);
            self.segments.remove(address);
        }
        unused
    }
}

/// Returns the size of a block for `bytes`. An empty tensor has a block too, so that its address is
/// its own.
fn size(bytes: u64) -> u64 {
    bytes.max(1).next_multiple_of(ALIGNMENT)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn freed_blocks_merge_and_the_smallest_fitting_one_is_cut() {
        let next = Cell::new(1 << 30);
        let grow = |bytes| Some(next.replace(next.get() + 2 * bytes));
        let mut arena = Arena::default();
        let blocks: Vec<u64> =
            [1000, 300, 5000, 1].map(|bytes| arena.allocate(bytes, grow).unwrap()).into();
        assert_eq!(blocks, [0, 1024, 1536, 6656].map(|offset| (1 << 30) + offset));
        assert_eq!((arena.used(), arena.peak()), (6912, 6912));
        arena.free(blocks[0], 1000);
        arena.free(blocks[2], 5000);
        assert_eq!(arena.allocate(900, grow), Some(blocks[0]), "the smallest that fits");
        arena.free(blocks[0], 900);
        arena.free(blocks[1], 300);
        arena.free(blocks[3], 1);
        assert_eq!(arena.free.len(), 1, "one block again");
        assert_eq!((arena.used(), arena.peak()), (0, 6912));
        arena.reset_peak();
        assert_eq!(arena.peak(), 0);
        assert!(arena.allocate(SEGMENT + 1, grow).is_some(), "another segment");
        assert_eq!(arena.segments().len(), 2);
    }

    #[test]
    fn blocks_of_adjacent_segments_stay_apart() {
        for order in [[0, 1, 2], [2, 1, 0], [0, 2, 1]] {
            let next = Cell::new(1 << 30);
            let grow = |bytes| Some(next.replace(next.get() + bytes));
            let mut arena = Arena::default();
            let blocks = [(); 3].map(|()| arena.allocate(SEGMENT, grow).unwrap());
            order.into_iter().for_each(|i| arena.free(blocks[i], SEGMENT));
            assert_eq!(arena.allocate(2 * SEGMENT, grow), Some(blocks[2] + SEGMENT), "{order:?}");
            assert_eq!(arena.remove_unused_segments(), blocks);
            assert_eq!(arena.capacity(), 2 * SEGMENT);
        }
    }

    #[test]
    fn a_reserved_arena_does_not_grow() {
        let mut arena = Arena::default();
        arena.grow(1000, |_| Some(512)).unwrap();
        arena.stop_growing();
        let refuse = |_| -> Option<u64> { panic!("asked for more") };
        assert_eq!(arena.allocate(768, refuse), Some(512));
        assert_eq!(arena.allocate(1, refuse), None);
        arena.free(512, 768);
        assert_eq!(arena.allocate(1, refuse), Some(512));
    }
}
