//! Memory of tensors, cut from a few large allocations of the driver.
//!
//! A freed block is merged with adjacent free blocks. A new block is cut from the smallest free
//! block that is large enough.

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
    segments: Vec<u64>,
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
        let bytes = size(bytes);
        let address = match self.cut(bytes) {
            Some(address) => address,
            None if self.reserved => return None,
            None => {
                // Close to the limit only the block itself may fit.
                let segment = [bytes.max(SEGMENT), bytes].into_iter();
                let (address, length) =
                    segment.filter_map(|length| Some((grow(length)?, length))).next()?;
                self.segments.push(address);
                self.free.insert(address, length);
                self.cut(bytes)?
            }
        };
        self.used += bytes;
        self.peak = self.peak.max(self.used);
        Some(address)
    }

    /// Requests one segment of `bytes` and no other from now on. Returns `None` if the driver
    /// refuses.
    pub(super) fn reserve(&mut self, bytes: u64, grow: impl Fn(u64) -> Option<u64>) -> Option<()> {
        let bytes = bytes / ALIGNMENT * ALIGNMENT;
        if bytes > 0 {
            let address = grow(bytes)?;
            self.segments.push(address);
            self.free.insert(address, bytes);
        }
        self.reserved = true;
        Some(())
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
        let mut bytes = size(bytes);
        self.used -= bytes;
        if let Some(after) = self.free.remove(&(address + bytes)) {
            bytes += after;
        }
        if let Some((&before, size)) = self.free.range_mut(..address).next_back()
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
        self.segments.clone()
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
    fn a_reserved_arena_does_not_grow() {
        let mut arena = Arena::default();
        arena.reserve(1000, |_| Some(512)).unwrap();
        let refuse = |_| -> Option<u64> { panic!("asked for more") };
        assert_eq!(arena.allocate(768, refuse), Some(512));
        assert_eq!(arena.allocate(1, refuse), None);
        arena.free(512, 768);
        assert_eq!(arena.allocate(1, refuse), Some(512));
    }
}
