//! Functions under their names of release 7ebb097.

use std::io;
use std::ops::Range;
use std::path::Path;

use crate::{Outboard, StoredBlob};

#[doc(hidden)]
impl Outboard {
    pub fn place(&self, chunks: Range<u64>) -> Range<u64> {
        self.byte_range(chunks)
    }

    pub fn has(&self, chunk: u64, bytes: &[u8]) -> bool {
        self.verify_chunk(chunk, bytes)
    }
}

#[doc(hidden)]
impl StoredBlob {
    pub fn keep_outline(outboard: &Outboard, path: &Path) -> io::Result<()> {
        Self::write_outboard(outboard, path)
    }

    pub fn outline(&self) -> &Outboard {
        self.outboard()
    }
}
