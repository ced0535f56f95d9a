//! Large blocks of memory, mapped from the system in whole pages and kept for reuse during a run.
//!
//! A training step allocates the same blocks every time. If they were returned to the system in
//! between, it would clear every page again, which takes as long as a pass over the data. With kept
//! blocks a training step requests no memory from the system. The kept memory is at most the
//! difference between peak and current use, so the process stays as small as its peak.
//!
//! A freed block is merged with adjacent kept blocks. A new block is cut from the smallest kept
//! block that is large enough. The activations of a forward pass therefore reuse the memory of the
//! gradients of the previous step. Blocks start at a page boundary, so that rows of matrices start
//! at a cache line.

use std::ptr::{self, NonNull};
use std::sync::{Mutex, MutexGuard, PoisonError};

use fleetune_system::memory::page_bytes;

/// Blocks of at least this size use huge pages: they are soon written completely, and the system
/// clears them in fewer steps.
#[cfg(target_os = "linux")]
const HUGE_PAGE: usize = 2 << 20;
/// Largest number of kept blocks.
const SLOTS: usize = 2048;

/// A kept block, which is not in use and consists of whole pages.
#[derive(Clone, Copy)]
struct Block {
    address: usize,
    bytes: usize,
}

impl Block {
    fn end(self) -> usize {
        self.address + self.bytes
    }
}

/// The kept blocks by address; adjacent blocks are merged.
struct FreeList {
    blocks: [Block; SLOTS],
    count: usize,
    bytes: usize,
    retaining: bool,
}

/// A mutex of the standard library, because parking_lot's allocates memory while it waits.
static FREE_LIST: Mutex<FreeList> = Mutex::new(FreeList {
    blocks: [Block { address: 0, bytes: 0 }; SLOTS],
    count: 0,
    bytes: 0,
    retaining: false,
});

/// Locks the kept blocks. No code panics while it holds the lock.
fn free_list() -> MutexGuard<'static, FreeList> {
    FREE_LIST.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts or stops keeping blocks. At the end all blocks are returned to the system.
pub(super) fn set_retaining(retaining: bool) {
    tune_malloc(retaining);
    let mut kept = free_list();
    kept.retaining = retaining;
    if !retaining {
        kept.shrink(0);
    }
}

/// Configures the C library to keep smaller allocations as well, instead of returning the end of
/// its heap whenever it is free.
fn tune_malloc(retaining: bool) {
    #[cfg(target_env = "gnu")]
    {
        /// The default of glibc.
        const DEFAULT: i32 = 128 << 10;
        #[expect(unsafe_code, reason = "a call without a safe form")]
        // SAFETY: the call only sets a parameter.
        unsafe {
            libc::mallopt(libc::M_TRIM_THRESHOLD, if retaining { 64 << 20 } else { DEFAULT });
            libc::mallopt(libc::M_TOP_PAD, if retaining { 1 << 20 } else { DEFAULT });
        }
    }
    #[cfg(not(target_env = "gnu"))]
    let _ = retaining;
}

/// Returns a block of at least `bytes`, filled with zeros if `zeroed` is set. Afterwards at most
/// `spare` bytes are kept. Returns `None` if the system has no more memory.
pub(super) fn allocate(bytes: usize, zeroed: bool, spare: usize) -> Option<NonNull<u8>> {
    let bytes = bytes.checked_next_multiple_of(page_bytes())?;
    let mut kept = free_list();
    let found = kept.allocate(bytes);
    kept.shrink(spare);
    drop(kept);
    let Some(address) = found else { return map(bytes) };
    let block = NonNull::new(ptr::with_exposed_provenance_mut::<u8>(address))?;
    if zeroed {
        #[expect(unsafe_code, reason = "memory without a type yet")]
        // SAFETY: the block has that many bytes, and no other code uses it.
        unsafe {
            block.write_bytes(0, bytes);
        }
    }
    Some(block)
}

/// Frees a block of `bytes` that [`allocate`] returned.
pub(super) fn release(block: NonNull<u8>, bytes: usize) {
    let bytes = bytes.next_multiple_of(page_bytes());
    let mut kept = free_list();
    if !kept.retaining {
        drop(kept);
        return unmap(block.as_ptr().expose_provenance(), bytes);
    }
    kept.release(Block { address: block.as_ptr().expose_provenance(), bytes });
}

/// Resizes a block that [`allocate`] returned, and moves it if necessary.
pub(super) fn resize(block: NonNull<u8>, bytes: usize, wanted: usize) -> Option<NonNull<u8>> {
    let (bytes, wanted) =
        (bytes.next_multiple_of(page_bytes()), wanted.checked_next_multiple_of(page_bytes())?);
    if bytes == wanted {
        return Some(block);
    }
    #[cfg(target_os = "linux")]
    {
        #[expect(unsafe_code, reason = "a system call without a safe form")]
        // SAFETY: the caller owns the whole block.
        let moved =
            unsafe { libc::mremap(block.as_ptr().cast(), bytes, wanted, libc::MREMAP_MAYMOVE) };
        // The call fails for a block that consists of several mappings, as merged blocks can.
        if moved != libc::MAP_FAILED {
            return NonNull::new(moved.cast());
        }
    }
    let moved = map(wanted)?;
    #[expect(unsafe_code, reason = "memory without a type yet")]
    // SAFETY: both blocks are owned here and at least as large as the copied range.
    unsafe {
        moved.copy_from_nonoverlapping(block, bytes.min(wanted));
    }
    unmap(block.as_ptr().expose_provenance(), bytes);
    Some(moved)
}

impl FreeList {
    /// Cuts `bytes` from the smallest block that is large enough.
    fn allocate(&mut self, bytes: usize) -> Option<usize> {
        let fitting = self.blocks[..self.count].iter_mut().enumerate();
        let fitting = fitting.filter(|(_, block)| block.bytes >= bytes);
        let (at, block) = fitting.min_by_key(|(_, block)| block.bytes)?;
        let address = block.address;
        block.address += bytes;
        block.bytes -= bytes;
        self.bytes -= bytes;
        if block.bytes == 0 {
            self.remove(at);
        }
        Some(address)
    }

    /// Adds a block and merges it with adjacent blocks.
    fn release(&mut self, block: Block) {
        let at = self.blocks[..self.count].partition_point(|other| other.address < block.address);
        let joins_before = at > 0 && self.blocks[at - 1].end() == block.address;
        let joins_after = at < self.count && block.end() == self.blocks[at].address;
        match (joins_before, joins_after) {
            (true, true) => {
                self.blocks[at - 1].bytes += block.bytes + self.blocks[at].bytes;
                self.remove(at);
            }
            (true, false) => self.blocks[at - 1].bytes += block.bytes,
            (false, true) => {
                self.blocks[at].address = block.address;
                self.blocks[at].bytes += block.bytes;
            }
            (false, false) if self.count == SLOTS => {
                return unmap(block.address, block.bytes);
            }
            (false, false) => {
                self.blocks.copy_within(at..self.count, at + 1);
                self.blocks[at] = block;
                self.count += 1;
            }
        }
        self.bytes += block.bytes;
    }

    fn remove(&mut self, at: usize) {
        self.blocks.copy_within(at + 1..self.count, at);
        self.count -= 1;
    }

    /// Returns kept memory above `spare` to the system. It starts with the smallest blocks, because
    /// larger ones fit more requests.
    fn shrink(&mut self, spare: usize) {
        while self.bytes > spare {
            let smallest = self.blocks[..self.count].iter().enumerate();
            let Some((at, block)) = smallest.min_by_key(|(_, block)| block.bytes) else { return };
            let bytes = (self.bytes - spare).next_multiple_of(page_bytes()).min(block.bytes);
            unmap(block.end() - bytes, bytes);
            self.blocks[at].bytes -= bytes;
            self.bytes -= bytes;
            if self.blocks[at].bytes == 0 {
                self.remove(at);
            }
        }
    }
}

pub(super) fn map(bytes: usize) -> Option<NonNull<u8>> {
    let (access, flags) =
        (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    #[expect(unsafe_code, reason = "a system call without a safe form")]
    // SAFETY: a new mapping does not affect existing ones.
    let block = unsafe { libc::mmap(ptr::null_mut(), bytes, access, flags, -1, 0) };
    if block == libc::MAP_FAILED {
        return None;
    }
    #[cfg(target_os = "linux")]
    if bytes >= HUGE_PAGE {
        #[expect(unsafe_code, reason = "a system call without a safe form")]
        // SAFETY: these pages were just mapped. The call has no effect if the system has no huge
        // pages.
        unsafe {
            libc::madvise(block, bytes, libc::MADV_HUGEPAGE);
        }
    }
    NonNull::new(block.cast())
}

/// Asks the system for all pages of a new block at once, which takes two thirds of the time of a fault for
/// each. It skips a first partial page and blocks as large as a huge page, and needs Linux 5.14.
#[cfg(target_os = "linux")]
pub(crate) fn prefault<T>(block: &mut [T]) {
    let skipped = block.as_ptr().addr().wrapping_neg() % page_bytes();
    let bytes = size_of_val(block).saturating_sub(skipped);
    let start = block.as_mut_ptr().wrapping_byte_add(skipped);
    if (page_bytes()..HUGE_PAGE).contains(&bytes) {
        #[expect(unsafe_code, reason = "a system call without a safe form")]
        // SAFETY: the pages are mapped, and the call leaves their content as it is.
        unsafe {
            libc::madvise(start.cast(), bytes, libc::MADV_POPULATE_WRITE);
        }
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn prefault<T>(_block: &mut [T]) {}

pub(super) fn unmap(address: usize, bytes: usize) {
    #[expect(unsafe_code, reason = "a system call without a safe form")]
    // SAFETY: these pages were mapped by this module and are no longer in use.
    unsafe {
        libc::munmap(ptr::with_exposed_provenance_mut(address), bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefaulting_keeps_the_content() {
        let page = page_bytes();
        let mut bytes = vec![7u8; 5 * page];
        let start = bytes.as_ptr().align_offset(page);
        for range in [start..start + 3 * page + 1, start + 1..start + 2 * page, start..start] {
            prefault(&mut bytes[range]);
        }
        assert_eq!(bytes, vec![7; 5 * page]);
    }

    /// A single test, because the kept blocks are global to the process.
    #[test]
    fn freed_blocks_are_merged_and_bounded() {
        let page = page_bytes();
        let size = 40 * page;
        let write = |block: NonNull<u8>, byte: u8| {
            #[expect(unsafe_code, reason = "memory without a type")]
            // SAFETY: a block of that size.
            unsafe {
                block.write_bytes(byte, size);
            }
        };
        let read = |block: NonNull<u8>, at: usize| {
            #[expect(unsafe_code, reason = "memory without a type")]
            // SAFETY: a block of that size, written before.
            unsafe {
                block.add(at).read()
            }
        };
        set_retaining(true);
        let first = allocate(size - 5, true, usize::MAX).unwrap();
        assert_eq!(first.as_ptr().addr() % page, 0);
        write(first, 7);
        release(first, size - 5);
        let again = allocate(size, false, usize::MAX).unwrap();
        assert_eq!((again, read(again, size - 1)), (first, 7));
        release(again, size);
        let zeros = allocate(size - page, true, usize::MAX).unwrap();
        assert_eq!((zeros, read(zeros, 0)), (first, 0), "cut from what is larger");
        assert_eq!(free_list().bytes, page);
        // The rest of the first block follows it.
        let last = allocate(page, false, usize::MAX).unwrap();
        assert_eq!(last.as_ptr().addr(), first.as_ptr().addr() + size - page);
        release(last, page);
        let larger = resize(zeros, size - page, 10 * size).unwrap();
        assert_eq!(read(larger, 9 * size), 0);
        release(larger, 10 * size);
        assert_eq!(free_list().bytes, 10 * size + page);
        // Three adjacent blocks, freed in any order, become one.
        let three = [0, 1, 2].map(|_| allocate(size, true, usize::MAX).unwrap());
        for i in [0, 2, 1] {
            release(three[i], size);
        }
        let largest = |kept: &FreeList| kept.blocks[..kept.count].iter().map(|b| b.bytes).max();
        assert_eq!(largest(&free_list()), Some(10 * size));
        // A block of several mappings is copied instead of remapped. Here one part has a different
        // advice.
        let seam = allocate(4 * size, true, usize::MAX).unwrap();
        write(seam, 9);
        #[expect(unsafe_code, reason = "a system call without a safe form")]
        // SAFETY: the pages belong to a block of this test.
        let advised = unsafe { libc::madvise(seam.as_ptr().cast(), size, libc::MADV_RANDOM) };
        assert_eq!(advised, 0);
        let moved = resize(seam, 4 * size, 6 * size).unwrap();
        assert_eq!(read(moved, size - 1), 9);
        release(moved, 6 * size);
        let other = allocate(size, true, 4 * size).unwrap();
        assert_eq!(free_list().bytes, 4 * size, "no more than there is to spare");
        release(other, size);
        set_retaining(false);
        assert_eq!(free_list().bytes, 0);
    }
}
