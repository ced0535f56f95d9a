//! Writing unit files and files with secrets.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::Failure;

/// Replaces a file with one that only its owner can read. Removes it if there are no secrets.
pub(super) fn store_secrets(path: &Path, secrets: &str) -> Result<(), Failure> {
    // An existing file would keep its permissions.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(refused(path, &error)),
        _ if secrets.is_empty() => Ok(()),
        _ => write(path, secrets, 0o600),
    }
}

/// Writes a file, and creates its folder. `mode` holds the permissions of a new file.
pub(super) fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut options = OpenOptions::new();
        let mut file = options.create(true).truncate(true).write(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())
    };
    write().map_err(|error| refused(path, &error))
}

pub(super) fn refused(path: &Path, error: &io::Error) -> Failure {
    let failure = Failure::new("io", format!("{}: {error}", path.display()));
    if error.kind() == io::ErrorKind::PermissionDenied && path.starts_with("/etc") {
        return failure.hint("run this command with sudo, or add --user for a service of your own");
    }
    failure
}
