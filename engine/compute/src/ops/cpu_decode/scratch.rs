//! Working memory of a task, which its thread keeps for the next one.

use std::cell::RefCell;

/// Calls `task` with `count` elements of any value that start at a cache line. Calls cannot be nested.
pub(super) fn with_scratch<T>(count: usize, task: impl FnOnce(&mut [f32]) -> T) -> T {
    const LINE: usize = 16;
    thread_local!(static SCRATCH: RefCell<Vec<f32>> = const { RefCell::new(Vec::new()) });
    SCRATCH.with_borrow_mut(|scratch| {
        if scratch.len() < count + LINE {
            scratch.resize(count + LINE, 0.0);
        }
        let start = scratch.as_ptr().align_offset(4 * LINE).min(LINE);
        task(&mut scratch[start..][..count])
    })
}
