//! Counts the memory this process uses on the heap and for mapped weights, and checks the limit of
//! a run.
//!
//! On the CPU the heap stands for GPU memory: a run with a limit fails with an out-of-memory error
//! if a GPU of that size would. Binaries install [`TrackingAllocator`]. Without it all counters are 0 and
//! [`check`] always succeeds. Of memory-mapped files only weights are counted ([`TrackedBytes`]), because a
//! GPU would store them. While a run uses a GPU, the counter of its driver replaces that of the
//! heap (`gpu`).
//!
//! ```
//! #[global_allocator]
//! static ALLOCATOR: fleetune_compute::memory::TrackingAllocator =
//!     fleetune_compute::memory::TrackingAllocator;
//! ```

mod blocks;
mod count;
mod gpu;
pub mod host;
mod huge;

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use fleetune_basics::ByteSize;

pub(crate) use self::blocks::prefault;
use self::count::Count;
pub use self::gpu::{Counter, set_counter};
pub(crate) use self::huge::HugeBytes;
use crate::{EngineError, Result};

static HEAP: Count = Count::new();
/// Part of the heap and of its peak that belongs to a [`host::HostBytes`].
static ON_HOST: AtomicUsize = AtomicUsize::new(0);
static LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Allocations of at least this size get their own block. glibc uses the same threshold for `mmap`.
const LARGE: usize = 128 << 10;

/// Allocations of at least this size are aligned to a cache line, so that a load of 64 bytes
/// touches one line only. This matters most for AMX tiles.
const ALIGNED_BYTES_MIN: usize = 8 << 10;
const CACHE_LINE: usize = 64;

/// The system allocator with counters. After [`pool_large_blocks`], large allocations are blocks of
/// whole pages, which are kept for reuse while a [`RetainBlocks`] exists.
pub struct TrackingAllocator;

/// Number of large allocations that the system allocator made, or [`POOLED`].
static SYSTEM_ALLOCATIONS: AtomicUsize = AtomicUsize::new(0);
const POOLED: usize = usize::MAX;

/// Gives large allocations blocks of their own from now on. Call this at the start of a process that
/// computes: it has no effect once a large allocation exists. Other processes, such as a
/// coordinator, leave large allocations to the system allocator.
pub fn pool_large_blocks() {
    let _ = SYSTEM_ALLOCATIONS.compare_exchange(0, POOLED, Relaxed, Relaxed);
}

/// Returns whether large allocations get blocks of their own. If not, counts `change` more
/// allocations of the system.
fn pooled(change: isize) -> bool {
    let count = |now: usize| (now != POOLED).then(|| now.wrapping_add_signed(change));
    SYSTEM_ALLOCATIONS.try_update(Relaxed, Relaxed, count).is_err()
}

/// Returns whether an allocation gets its own block if blocks are pooled.
fn is_large(layout: Layout) -> bool {
    layout.size() >= LARGE && layout.align() <= fleetune_system::memory::page_bytes()
}

/// Returns the layout that is requested from the system allocator.
fn cache_aligned(layout: Layout) -> Layout {
    if layout.size() < ALIGNED_BYTES_MIN {
        return layout;
    }
    layout.align_to(CACHE_LINE).unwrap_or(layout)
}

fn allocate_block(bytes: usize, zeroed: bool) -> *mut u8 {
    let peak = HEAP.peak();
    // Slightly more than the peak, so that an allocation at the peak does not free the blocks the
    // next ones need.
    let spare = (peak + peak / 64).saturating_sub(HEAP.current() + bytes);
    blocks::allocate(bytes, zeroed, spare).map_or(ptr::null_mut(), NonNull::as_ptr)
}

fn counted(pointer: *mut u8, bytes: usize) -> *mut u8 {
    if !pointer.is_null() {
        HEAP.add(bytes);
    }
    pointer
}

#[expect(unsafe_code, reason = "an allocator is unsafe by its trait")]
// SAFETY: small layouts go to `System`, at most with a larger alignment, and large ones to `blocks`
// if these are pooled, which changes only while no large allocation exists. So memory is freed where
// it was allocated.
unsafe impl GlobalAlloc for TrackingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let bytes = layout.size();
        if is_large(layout) && pooled(1) {
            return counted(allocate_block(bytes, false), bytes);
        }
        // SAFETY: the caller guarantees that `layout` is valid.
        counted(unsafe { System.alloc(cache_aligned(layout)) }, bytes)
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let bytes = layout.size();
        if is_large(layout) && pooled(1) {
            return counted(allocate_block(bytes, true), bytes);
        }
        // SAFETY: as in `alloc`.
        counted(unsafe { System.alloc_zeroed(cache_aligned(layout)) }, bytes)
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        match NonNull::new(pointer) {
            Some(block) if is_large(layout) && pooled(-1) => blocks::release(block, layout.size()),
            // SAFETY: `pointer` was allocated by `System` with the same adjusted layout.
            _ => unsafe { System.dealloc(pointer, cache_aligned(layout)) },
        }
        HEAP.subtract(layout.size());
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the size is valid for this alignment.
        let wanted = unsafe { Layout::from_size_align_unchecked(bytes, layout.align()) };
        let moved = match (is_large(layout), is_large(wanted)) {
            (true, true) if pooled(0) => NonNull::new(pointer)
                .and_then(|block| blocks::resize(block, layout.size(), bytes))
                .map_or(ptr::null_mut(), NonNull::as_ptr),
            // SAFETY: as in `dealloc`; the caller guarantees that `bytes` is valid.
            (false, false) | (true, true)
                if cache_aligned(layout).align() == cache_aligned(wanted).align() =>
            unsafe { System.realloc(pointer, cache_aligned(layout), bytes) },
            // Moves between `System` and `blocks`. `alloc` and `dealloc` update the counters.
            // SAFETY: both allocations belong to this allocator, do not overlap and are at least as
            // large as the copied range.
            _ => unsafe {
                let moved = self.alloc(wanted);
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(pointer, bytes.min(layout.size()));
                    self.dealloc(pointer, layout);
                }
                return moved;
            },
        };
        if !moved.is_null() {
            HEAP.add(bytes);
            HEAP.subtract(layout.size());
        }
        moved
    }
}

/// Bytes that are not an allocation but count as one while this value exists.
#[derive(Debug)]
pub struct TrackedBytes(usize);

impl TrackedBytes {
    pub fn of(bytes: usize) -> Self {
        HEAP.add(bytes);
        Self(bytes)
    }
}

impl Drop for TrackedBytes {
    fn drop(&mut self) {
        HEAP.subtract(self.0);
    }
}

/// While this value exists, freed large blocks are kept for reuse, up to the peak use so far. It is
/// meant for runs whose steps allocate the same blocks.
#[derive(Debug)]
pub struct RetainBlocks(());

impl RetainBlocks {
    pub fn begin() -> Self {
        pool_large_blocks();
        blocks::set_retaining(true);
        Self(())
    }
}

impl Drop for RetainBlocks {
    fn drop(&mut self) {
        blocks::set_retaining(false);
    }
}

fn without_host(bytes: usize) -> u64 {
    bytes.saturating_sub(ON_HOST.load(Relaxed)) as u64
}

/// Returns the bytes in use.
#[must_use]
pub fn current() -> ByteSize {
    ByteSize(gpu::counter().map_or(without_host(HEAP.current()), |gpu| gpu.current()))
}

/// Returns the peak use since the start or the last [`reset_peak`].
#[must_use]
pub fn peak() -> ByteSize {
    ByteSize(gpu::counter().map_or(without_host(HEAP.peak()), |gpu| gpu.peak()))
}

/// Returns the peak resident memory of this process since its start, mapped files included, if the
/// system reports it (`VmHWM` on Linux).
#[must_use]
pub fn resident_peak() -> Option<ByteSize> {
    fleetune_system::memory::resident_peak().map(ByteSize)
}

/// Resets the peak to the current use.
pub fn reset_peak() {
    HEAP.set_peak(0);
    if let Some(gpu) = gpu::counter() {
        gpu.reset_peak();
    }
}

/// Sets the memory limit of the process; `None` removes it. Exceeding it has no immediate effect:
/// the next [`check`] returns the error.
pub fn set_limit(bytes: Option<ByteSize>) {
    reset_peak();
    LIMIT.store(bytes.map_or(usize::MAX, |b| usize::try_from(b.0).unwrap_or(usize::MAX)), Relaxed);
}

/// A memory limit of the process while this value exists.
pub struct MemoryLimit;

impl MemoryLimit {
    /// Sets the limit and resets the peak. `gpu` becomes the active counter, or the heap if it is
    /// `None`. It stays active until the next limit is set, so that the peak of a failed run can
    /// still be read.
    pub fn set(bytes: Option<ByteSize>, gpu: Option<Arc<dyn Counter>>) -> Self {
        set_counter(gpu);
        set_limit(bytes);
        Self
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // The peak is still read after a failed run.
        LIMIT.store(usize::MAX, Relaxed);
    }
}

/// Checks whether the limit was exceeded at any time since it was set. A GPU would have refused
/// that allocation, even if memory was freed afterwards. The check is cheap enough for every block
/// of a model.
///
/// # Errors
/// [`EngineError::OutOfMemory`] if the limit was exceeded.
pub fn check() -> Result<()> {
    let (needed, limit) = (peak(), ByteSize(LIMIT.load(Relaxed) as u64));
    if needed <= limit { Ok(()) } else { Err(EngineError::OutOfMemory { needed, limit }) }
}
