//! Identity of files that other processes, also on other machines, may remove or replace.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;

/// Returns whether an `open` file is the one that a path on its file system has `named`. The count
/// of its links does not say so on NFS, where a removed file gets a hidden name or becomes stale.
///
/// # Errors
/// Those of the arguments, unless they mean that a file [is gone](is_gone).
pub fn is_same_file(open: io::Result<Metadata>, named: io::Result<Metadata>) -> io::Result<bool> {
    match open.and_then(|open| Ok(open.ino() == named?.ino())) {
        Err(error) if is_gone(&error) => Ok(false),
        compared => compared,
    }
}

/// Returns whether an error means that its file was removed, here or by another client of NFS.
#[must_use]
pub fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle)
}
