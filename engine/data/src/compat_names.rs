//! Functions under their names of release 7ebb097. They are apart from `compat`, which the
//! modules of these types import.

use crate::{Loader, MicroBatch, Prefetcher, Result, Row, Tokenizer};

#[doc(hidden)]
impl MicroBatch {
    pub fn of_pairs(rows: &[&Row]) -> Self {
        Self::from_pairs(rows)
    }
}

#[doc(hidden)]
impl Prefetcher {
    pub fn begin(loader: Loader) -> Self {
        Self::spawn(loader)
    }
}

#[doc(hidden)]
impl Loader {
    pub fn in_pieces(self, tokens: Option<usize>) -> Self {
        self.with_sub_batches(tokens)
    }
}

#[doc(hidden)]
impl Tokenizer {
    pub fn decode_plain(&self, ids: &[u32]) -> Result<String> {
        self.decode_without_specials(ids)
    }
}
