//! Missing chunks of a blob that no transfer has reserved.

use std::collections::BTreeSet;
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct Missing(BTreeSet<u64>);

impl Missing {
    /// Reserves the first run of adjacent chunks, at most `at_most`.
    pub(super) fn reserve(&mut self, at_most: u64) -> Option<Range<u64>> {
        let start = self.0.pop_first()?;
        let mut end = start + 1;
        while end - start < at_most && self.0.remove(&end) {
            end += 1;
        }
        Some(start..end)
    }

    /// Releases reserved chunks that did not arrive.
    pub(super) fn release(&mut self, chunks: Range<u64>) {
        self.0.extend(chunks);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_ranges_are_reserved_and_released() {
        let mut missing = Missing::default();
        missing.release(0..3);
        missing.release(5..7);
        assert_eq!(missing.reserve(2), Some(0..2));
        assert_eq!(missing.reserve(u64::MAX), Some(2..3), "what stands together");
        missing.release(1..2);
        assert_eq!(missing.reserve(9), Some(1..2));
        assert_eq!(missing.reserve(9), Some(5..7));
        assert!(missing.is_empty() && missing.reserve(1).is_none());
    }
}
