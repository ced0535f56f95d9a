//! The bytes in use and their peak.
//!
//! Threads that allocate many small values, as those that read rows do, would spend a fifth of their time
//! waiting for one shared counter. Each thread therefore adds small changes to a shard of its own.

use std::cell::Cell;
use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering::Relaxed};

const SHARDS: usize = 16;
/// Changes of at least this size update the peak at once. The peak can miss as many bytes of each shard.
const SHARD_BYTES_MAX: usize = 4 << 10;

/// A counter in a cache line of its own.
#[repr(align(128))]
struct Shard(AtomicIsize);

/// Counter of bytes, of which a process has one.
pub(super) struct Count {
    /// Bytes in use, apart from those of the shards.
    main: Shard,
    shards: [Shard; SHARDS],
    peak: AtomicUsize,
}

impl Count {
    pub(super) const fn new() -> Self {
        Self {
            main: Shard(AtomicIsize::new(0)),
            shards: [const { Shard(AtomicIsize::new(0)) }; SHARDS],
            peak: AtomicUsize::new(0),
        }
    }

    pub(super) fn add(&self, bytes: usize) {
        if self.change(bytes.cast_signed()) {
            self.peak.fetch_max(self.current(), Relaxed);
        }
    }

    pub(super) fn subtract(&self, bytes: usize) {
        self.change(-bytes.cast_signed());
    }

    /// Returns whether the change has reached the main counter.
    fn change(&self, bytes: isize) -> bool {
        let mut moved = bytes;
        if bytes.unsigned_abs() < SHARD_BYTES_MAX {
            let shard = &self.shards[own_shard()].0;
            if (shard.fetch_add(bytes, Relaxed) + bytes).unsigned_abs() < SHARD_BYTES_MAX {
                return false;
            }
            moved = shard.swap(0, Relaxed);
        }
        self.main.0.fetch_add(moved, Relaxed);
        true
    }

    pub(super) fn current(&self) -> usize {
        let shards: isize = self.shards.iter().map(|it| it.0.load(Relaxed)).sum();
        (self.main.0.load(Relaxed) + shards).max(0).cast_unsigned()
    }

    pub(super) fn peak(&self) -> usize {
        self.peak.load(Relaxed).max(self.current())
    }

    /// Replaces the peak. It is never below the current use.
    pub(super) fn set_peak(&self, bytes: usize) {
        self.peak.store(bytes.max(self.current()), Relaxed);
    }
}

/// Returns the index of this thread's shard. It allocates nothing.
fn own_shard() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static OWN: Cell<Option<usize>> = const { Cell::new(None) });
    OWN.get().unwrap_or_else(|| {
        let index = THREADS.fetch_add(1, Relaxed) % SHARDS;
        OWN.set(Some(index));
        index
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_byte_is_lost_with_its_thread() {
        let count = Count::new();
        std::thread::scope(|scope| {
            for _ in 0..2 * SHARDS {
                scope.spawn(|| (0..1000).for_each(|_| count.add(7)));
            }
        });
        assert_eq!(count.current(), 2 * SHARDS * 7000);
        (0..2 * SHARDS * 1000).for_each(|_| count.subtract(7));
        assert_eq!(count.current(), 0);
        assert!(count.peak() >= SHARDS * (2 * 7000 - SHARD_BYTES_MAX));
    }

    #[test]
    fn the_peak_of_a_large_allocation_has_the_small_ones() {
        let count = Count::new();
        count.add(100);
        count.add(1 << 20);
        count.subtract(1 << 20);
        assert_eq!((count.current(), count.peak()), (100, (1 << 20) + 100));
    }
}
