//! Protocol number of a database, in a file beside it, because sled rewrites its files as it opens them.
//!
//! The file is durable before sled opens the database, so the number in the database is never higher.
//! That number remains for version 0.8.0 and earlier ones, which neither read nor write the file.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use fleetune_blobs::AtomicFile;
use fleetune_shared::protocol::PROTOCOL;

use super::StorageError;
use crate::missing::found;

const FILE: &str = "format";

/// Returns an error if `format`, a number of the database in `folder`, is that of a newer version.
pub(super) fn require_known(folder: &Path, format: u32) -> Result<(), StorageError> {
    if format > PROTOCOL {
        return Err(StorageError::NewerFormat { path: folder.to_owned(), format });
    }
    Ok(())
}

/// Returns the number in the file of the database in `folder`, or an error if it is that of a newer
/// version. Changes nothing.
pub(crate) fn check_format(folder: &Path) -> Result<Option<u32>, StorageError> {
    let path = folder.join(FILE);
    let read = fs::read_to_string(&path).and_then(|text| {
        let why = "it is not a number; delete this file, because the database has the number too";
        text.trim().parse::<u32>().map_err(|_| io::Error::other(why))
    });
    let format = found(read).map_err(|source| StorageError::Io { action: "read", path, source })?;
    format.map(|format| require_known(folder, format).map(|()| format)).transpose()
}

/// Writes the number of this version durably.
pub(super) fn write_format(folder: &Path) -> Result<(), StorageError> {
    let path = folder.join(FILE);
    let written = AtomicFile::new(&path).synced().write(format!("{PROTOCOL}\n"));
    let synced = written.and_then(|()| File::open(folder)?.sync_all());
    synced.map_err(|source| StorageError::Io { action: "write", path, source })
}

#[cfg(test)]
mod tests {
    use super::super::Database;
    use super::*;

    #[test]
    fn opening_raises_the_number_also_after_a_kill_during_its_write() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        assert_eq!(check_format(folder.path()).unwrap(), None);
        fs::write(&path, (PROTOCOL - 1).to_string()).unwrap();
        fs::write(AtomicFile::leftover_of(&path), "").unwrap();
        Database::open(folder.path()).unwrap();
        assert_eq!(check_format(folder.path()).unwrap(), Some(PROTOCOL));
    }

    #[test]
    fn a_damaged_file_does_not_count_as_missing() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), "").unwrap();
        let error = Database::open(folder.path()).unwrap_err().to_string();
        assert!(error.contains("it is not a number"), "{error}");
    }
}
