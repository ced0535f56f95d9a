//! Memory of a GPU that holds one of several blocks of weights at a time.
//!
//! All blocks have tensors in the same slot, so a read of one that is not there would give the numbers of
//! another. Such a read makes the next launch fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::{Gpu, Memory, MemoryKind};
use crate::{EngineError, Result};

/// Value of [`Slot::held`] while no block is whole.
const NONE: usize = usize::MAX;

#[derive(Debug)]
pub(crate) struct Slot {
    memory: Arc<Memory>,
    held: AtomicUsize,
}

impl Slot {
    /// Allocates an empty slot.
    pub(crate) fn new(gpu: &Arc<Gpu>, bytes: usize) -> Result<Arc<Self>> {
        Ok(Arc::new(Self { memory: Arc::new(gpu.allocate(bytes)?), held: AtomicUsize::new(NONE) }))
    }

    /// Returns all its memory, which may be written at any time.
    pub(crate) fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    /// Returns `bytes` from `offset` on, which may be read only while it holds `block`.
    pub(crate) fn part(self: &Arc<Self>, block: usize, offset: u64, bytes: u64) -> Memory {
        let (gpu, address) = (self.memory.gpu.clone(), self.memory.address + offset);
        Memory { gpu, address, bytes, kind: MemoryKind::InSlot(self.clone(), block) }
    }

    pub(super) fn holds(&self, block: usize) -> bool {
        self.held.load(Relaxed) == block
    }

    /// Makes it hold `block` by `copy`, unless it does. With `poisons`, all its floats are NaN before.
    pub(crate) fn fill(
        &self,
        block: usize,
        poisons: bool,
        copy: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        if self.holds(block) {
            return Ok(());
        }
        self.held.store(NONE, Relaxed);
        if poisons {
            let Memory { gpu, address, bytes, .. } = &*self.memory;
            gpu.driver.fill(*address, u8::MAX, *bytes as usize)?;
        }
        copy()?;
        self.held.store(block, Relaxed);
        Ok(())
    }
}

impl Gpu {
    /// Fails if the address of a block that is not in its slot was taken since the last call.
    pub(super) fn check_slots(&self) -> Result<()> {
        if self.has_stale_read.swap(false, Relaxed) {
            return Err(EngineError::internal("a streamed weight was read outside its block"));
        }
        Ok(())
    }
}
