//! Heap that stays in host memory beside a GPU, such as that of a text encoder. A job reserves it
//! apart, so on the CPU it counts neither towards the limit of a run nor towards its peak.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::{HEAP, ON_HOST};

/// Bytes of the heap that are not counted while this value exists. Drop it after their owner.
#[derive(Debug, Default)]
pub struct HostBytes(AtomicUsize);

impl HostBytes {
    /// Runs `work`, adds the bytes that it allocates to these, and subtracts those that it frees.
    ///
    /// Allocations of other threads in that time are taken for those of `work`.
    pub fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        let (before, peak) = (HEAP.current(), HEAP.peak());
        let result = work();
        self.set((self.0.load(Relaxed) + HEAP.current()).saturating_sub(before), peak);
        result
    }

    /// Changes the number of bytes, and moves the heap's `peak` by as much.
    fn set(&self, bytes: usize, peak: usize) {
        let earlier = self.0.swap(bytes, Relaxed);
        ON_HOST.fetch_add(bytes, Relaxed);
        HEAP.set_peak((peak + bytes).saturating_sub(earlier));
        ON_HOST.fetch_sub(earlier, Relaxed);
    }
}

impl Drop for HostBytes {
    fn drop(&mut self) {
        self.set(0, HEAP.peak());
    }
}
