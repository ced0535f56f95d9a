//! The keys that a query attends to, before a mask removes some: the rule of all attention on the CPU.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use crate::gpu::Gpu;
use crate::tensor::GpuTensor;
use crate::{EngineError, Result};

/// For each row of queries, the number within its sequence of the last key that it attends to.
#[derive(Debug)]
pub(crate) struct LastKeys {
    keys: Vec<u32>,
    /// A copy of `keys` on a GPU.
    uploaded: OnceLock<GpuTensor>,
}

impl LastKeys {
    pub(crate) fn new(keys: Vec<u32>) -> Self {
        Self { keys, uploaded: OnceLock::new() }
    }

    pub(crate) fn keys(&self) -> &[u32] {
        &self.keys
    }

    /// Returns the keys on `gpu`, which must be the same in every call.
    pub(crate) fn on_gpu(&self, gpu: &Arc<Gpu>) -> Result<&GpuTensor> {
        if let Some(uploaded) = self.uploaded.get() {
            return Ok(uploaded);
        }
        let uploaded = GpuTensor::upload(gpu, &self.keys, self.keys.len())?;
        Ok(self.uploaded.get_or_init(|| uploaded))
    }

    /// Checks what kernels rely on for the `rows` of a sequence of `keys` keys, of which theirs are the
    /// last: a query sees its own key, none beyond the sequence, and no fewer than the one before.
    pub(super) fn check_span(&self, rows: Range<usize>, keys: usize) -> Result<()> {
        let first_position = keys.checked_sub(rows.len());
        let (Some(lasts), Some(first_position)) = (self.keys.get(rows.clone()), first_position)
        else {
            let count = self.keys.len();
            let why = format!("a span of rows {rows:?} and {keys} keys among {count} queries");
            return Err(EngineError::internal(why));
        };
        let mut least = 0;
        for (index, last) in lasts.iter().map(|last| *last as usize).enumerate() {
            least = usize::max(least, first_position + index);
            if !(least..keys).contains(&last) {
                let row = rows.start + index;
                let why = format!("last key {last} of row {row}, expected within {least}..{keys}");
                return Err(EngineError::internal(why));
            }
            least = last;
        }
        Ok(())
    }
}

/// Returns the keys that the query in `row` attends to, whose own key is number `position` of its
/// sequence. Without `last` attention is causal. `window` counts back from the query's own key.
#[inline]
pub(crate) fn visible_keys(
    last: Option<&LastKeys>,
    row: usize,
    position: usize,
    window: Option<usize>,
) -> Range<usize> {
    let first = window.map_or(0, |window| (position + 1).saturating_sub(window));
    first..last.map_or(position, |last| last.keys[row] as usize) + 1
}
