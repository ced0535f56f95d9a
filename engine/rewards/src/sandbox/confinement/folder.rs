//! Folder of a sandbox: `code`, which it reads, and `tmp`, which it writes.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::removal::remove_folder;

/// Folder that is removed when it is dropped.
pub(super) struct Folder(TempDir);

impl Folder {
    pub(super) fn new(parent: &Path) -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("sandbox-").permissions(Permissions::from_mode(0o700));
        let folder = Self(builder.tempdir_in(parent.canonicalize()?)?);
        fs::create_dir(folder.scratch())?;
        Ok(folder)
    }

    pub(super) fn code(&self) -> PathBuf {
        self.0.path().join("code")
    }

    pub(super) fn scratch(&self) -> PathBuf {
        self.0.path().join("tmp")
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // The agent reports what is left when it removes the attempt's folder.
        _ = remove_folder(self.0.path());
    }
}
