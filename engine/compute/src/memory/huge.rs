//! Long-lived memory in huge pages, also for pieces that are smaller than one.
//!
//! Decoding reads every weight once per pass, and with small pages the CPU's prefetcher stops at each
//! page boundary. Pieces are therefore cut one after the other from a large mapping.

use std::alloc::{Layout, handle_alloc_error};
use std::ops::{Deref, DerefMut, Range};
use std::{ptr, slice};

use fleetune_system::memory::page_bytes;
use parking_lot::Mutex;

use super::TrackedBytes;
use super::blocks::{map, unmap};

/// Smallest size of a mapping. Its pages take no memory before they are written.
const MAPPING_BYTES: usize = 64 << 20;

/// Addresses of the last mapping that no piece has yet.
static UNUSED: Mutex<Range<usize>> = Mutex::new(0..0);

/// Bytes that start at a page, and count as an allocation.
pub(crate) struct HugeBytes {
    address: usize,
    count: usize,
    _tracked: TrackedBytes,
}

fn whole_pages(count: usize) -> usize {
    count.max(1).next_multiple_of(page_bytes())
}

impl HugeBytes {
    /// Returns `count` zeros. Like any allocation, it ends the process if the system has no memory.
    pub(crate) fn zeros(count: usize) -> Self {
        let (bytes, mut unused) = (whole_pages(count), UNUSED.lock());
        if unused.len() < bytes {
            if !unused.is_empty() {
                unmap(unused.start, unused.len());
            }
            let size = bytes.max(MAPPING_BYTES);
            let Some(start) = map(size) else {
                handle_alloc_error(Layout::array::<u8>(size).unwrap_or(Layout::new::<u8>()));
            };
            let start = start.as_ptr().expose_provenance();
            *unused = start..start + size;
        }
        let address = unused.start;
        unused.start += bytes;
        Self { address, count, _tracked: TrackedBytes::of(count) }
    }
}

#[expect(unsafe_code, reason = "memory without a type yet")]
impl Deref for HugeBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the pages are mapped, initialised by the system, and belong to this value.
        unsafe { slice::from_raw_parts(ptr::with_exposed_provenance(self.address), self.count) }
    }
}

#[expect(unsafe_code, reason = "memory without a type yet")]
impl DerefMut for HugeBytes {
    fn deref_mut(&mut self) -> &mut [u8] {
        let start = ptr::with_exposed_provenance_mut(self.address);
        // SAFETY: as in `deref`.
        unsafe { slice::from_raw_parts_mut(start, self.count) }
    }
}

impl Drop for HugeBytes {
    fn drop(&mut self) {
        unmap(self.address, whole_pages(self.count));
    }
}
