//! Hashes that a run gets with its order, so that it need not read the files to identify them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use fleetune_shared::BlobHash;
use serde::{Deserialize, Serialize};

use crate::Result;
use crate::checkpoint::hash_of_file;

/// BLAKE3 hashes of files, by their paths as the order spells them. The caller has verified each
/// file, and keeps it unchanged during the run.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownHashes(BTreeMap<PathBuf, BlobHash>);

impl KnownHashes {
    /// Returns the hash of a file, which is read only if it is not listed.
    pub(crate) fn of_file(&self, path: &Path) -> Result<BlobHash> {
        self.0.get(path).copied().map_or_else(|| hash_of_file(path), Ok)
    }
}

impl FromIterator<(PathBuf, BlobHash)> for KnownHashes {
    fn from_iter<I: IntoIterator<Item = (PathBuf, BlobHash)>>(files: I) -> Self {
        Self(files.into_iter().collect())
    }
}
