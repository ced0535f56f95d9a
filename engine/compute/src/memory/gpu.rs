//! Memory counter of a GPU. It replaces the counter of the heap while a run uses the GPU.

use std::fmt::Debug;
use std::sync::Arc;

use parking_lot::RwLock;

/// Counts the bytes of GPU memory that this process uses.
pub trait Counter: Debug + Send + Sync {
    /// Returns the current use.
    fn current(&self) -> u64;

    /// Returns the peak use since the last [`Self::reset_peak`].
    fn peak(&self) -> u64;

    /// Resets the peak to the current use.
    fn reset_peak(&self);

    /// Returns the total memory of the GPU.
    fn total(&self) -> u64;
}

/// The active GPU counter, if any.
static GPU: RwLock<Option<Arc<dyn Counter>>> = RwLock::new(None);

/// Sets the active counter; `None` selects the heap.
pub fn set_counter(counter: Option<Arc<dyn Counter>>) {
    *GPU.write() = counter;
}

/// Returns the active GPU counter.
pub(super) fn counter() -> Option<Arc<dyn Counter>> {
    GPU.read().clone()
}
