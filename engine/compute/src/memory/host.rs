//! Heap that stays in host memory beside a GPU, such as that of a text encoder. A job reserves it
//! apart, so on the CPU it counts neither towards the limit of a run nor towards its peak.

use std::sync::atomic::Ordering::Relaxed;

use super::{CURRENT, ON_HOST, PEAK};

/// Bytes of the heap that are not counted while this value exists. Drop it after their owner.
#[derive(Debug)]
pub struct HostBytes(usize);

/// Runs `work` without counting its allocations, and returns those that remain with its result.
/// No other thread may compute meanwhile.
pub fn on_host<T>(work: impl FnOnce() -> T) -> (T, HostBytes) {
    let (before, peak) = (CURRENT.load(Relaxed), PEAK.load(Relaxed));
    let result = work();
    let kept = CURRENT.load(Relaxed).saturating_sub(before);
    ON_HOST.fetch_add(kept, Relaxed);
    PEAK.store(peak + kept, Relaxed);
    (result, HostBytes(kept))
}

impl Drop for HostBytes {
    fn drop(&mut self) {
        let peak = PEAK.load(Relaxed).saturating_sub(self.0);
        PEAK.store(peak.max(CURRENT.load(Relaxed)), Relaxed);
        ON_HOST.fetch_sub(self.0, Relaxed);
    }
}
