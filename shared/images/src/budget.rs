//! The memory that all threads together may use for decoded images.

use parking_lot::{Condvar, Mutex};

/// Bytes of the images that a process decodes at the same time. A larger image is decoded alone.
const DECODING_BYTES_MAX: u64 = 256 << 20;

static USED: Mutex<u64> = Mutex::new(0);
static FREED: Condvar = Condvar::new();

/// A share of [`DECODING_BYTES_MAX`]. Its holder must not wait for other threads.
pub(crate) struct Permit(u64);

impl Permit {
    /// Waits until `bytes` are free.
    pub(crate) fn acquire(bytes: u64) -> Self {
        let bytes = bytes.min(DECODING_BYTES_MAX);
        let mut used = USED.lock();
        FREED.wait_while(&mut used, |used| *used + bytes > DECODING_BYTES_MAX);
        *used += bytes;
        Self(bytes)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *USED.lock() -= self.0;
        FREED.notify_all();
    }
}
