//! File operations for a backup's folder and for a restored one.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;

use fleetune_blobs::create_private;
use fleetune_shared::BlobHash;

use super::BackupError;
use crate::missing::found;

/// Number of syncs at once. The file system commits them together.
const SYNC_THREADS: usize = 16;

pub(super) fn hash_of(hasher: &blake3::Hasher) -> BlobHash {
    BlobHash(hasher.finalize().into())
}

/// Creates or empties a file that only this user can read.
pub(super) fn create_file(path: &Path) -> Result<File, BackupError> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.map_err(BackupError::io("create", path))
}

/// Creates a folder if it is missing, and closes it to other users.
pub(crate) fn make_private(folder: &Path) -> Result<(), BackupError> {
    create_private(folder).map_err(BackupError::io("create", folder))
}

/// Returns whether a folder is missing, or has no entries but these and that of a file system.
pub(crate) fn has_only(folder: &Path, names: &[&str]) -> Result<bool, BackupError> {
    let check = || -> io::Result<bool> {
        for entry in found(fs::read_dir(folder))?.into_iter().flatten() {
            let name = entry?.file_name();
            if name != "lost+found" && !names.iter().any(|allowed| name == *allowed) {
                return Ok(false);
            }
        }
        Ok(true)
    };
    check().map_err(BackupError::io("read", folder))
}

/// Makes files and the entries of folders durable.
pub(crate) fn sync_paths(paths: &[PathBuf]) -> Result<(), BackupError> {
    let sync = |path: &PathBuf| {
        File::open(path).and_then(|file| file.sync_all()).map_err(BackupError::io("sync", path))
    };
    thread::scope(|scope| {
        let parts = paths.chunks(paths.len().div_ceil(SYNC_THREADS).max(1));
        let threads: Vec<_> =
            parts.map(|part| scope.spawn(move || part.iter().try_for_each(sync))).collect();
        threads.into_iter().try_for_each(|it| it.join().unwrap_or_else(|it| resume_unwind(it)))
    })
}
