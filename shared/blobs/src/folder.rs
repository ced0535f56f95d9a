//! Folder of blobs, in subfolders named by the first two digits of their hashes.

use std::path::{Path, PathBuf};
use std::{fs, io};

use fleetune_spec::BlobHash;

/// Folder of complete blobs: `ab/<hash>`.
#[derive(Clone, Debug)]
pub struct BlobFolder {
    root: PathBuf,
}

impl BlobFolder {
    /// Refers to the folder `root`, which need not exist yet.
    #[must_use]
    pub fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// Returns the folder's path.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of a blob, whether it is stored or not.
    #[must_use]
    pub fn path(&self, blob: BlobHash) -> PathBuf {
        let name = blob.to_string();
        self.root.join(&name[..2]).join(name)
    }

    /// Returns all stored blobs with their paths.
    ///
    /// # Errors
    /// If a folder cannot be read.
    pub fn blobs(&self) -> io::Result<Vec<(BlobHash, PathBuf)>> {
        let files = self.files()?.into_iter();
        Ok(files.filter_map(|path| Some((hash_of(&path)?, path))).collect())
    }

    /// Returns the paths of all files in the subfolders: blobs, outboards and unfinished downloads.
    ///
    /// # Errors
    /// If a folder cannot be read.
    pub fn files(&self) -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for subfolder in list(&self.root)?.into_iter().filter(|path| path.is_dir()) {
            files.extend(list(&subfolder)?);
        }
        Ok(files)
    }
}

/// Parses the hash in a blob's file name. Returns `None` for outboards and other files.
pub(crate) fn hash_of(path: &Path) -> Option<BlobHash> {
    path.file_name()?.to_str()?.parse().ok()
}

/// Returns the paths of a folder's entries.
pub(crate) fn list(folder: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}
