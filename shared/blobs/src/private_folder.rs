//! Fleetune's own folders, which no other account of the machine may enter.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use tempfile::TempDir;

const OF_OWNER: u32 = 0o700;
const OF_OTHERS: u32 = 0o077;
/// Mark of a folder that all accounts share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Creates a folder and its parents if it is missing, and closes the folder to other accounts.
///
/// # Errors
/// I/O errors. [`ErrorKind::PermissionDenied`] for an open folder that is not this account's alone.
pub fn create_private(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(OF_OWNER).create(folder)?;
    let mode = fs::metadata(folder)?.permissions().mode();
    if mode & OF_OTHERS == 0 {
        return Ok(());
    }
    let closed = match mode & STICKY {
        0 => fs::set_permissions(folder, Permissions::from_mode(mode & !OF_OTHERS)),
        _ => Err(io::Error::new(ErrorKind::PermissionDenied, "all accounts share it")),
    };
    closed.map_err(|error| {
        io::Error::new(error.kind(), format!("cannot close it to other accounts: {error}"))
    })
}

/// Does the same for the data folder of a service. One that is not this account's alone, such as the
/// root of a mounted volume, stays as it is: the service's umask closes everything in it.
///
/// # Errors
/// Other I/O errors.
pub fn create_data_folder(folder: &Path) -> io::Result<()> {
    match create_private(folder) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied && folder.is_dir() => Ok(()),
        outcome => outcome,
    }
}

/// Creates a temporary folder in `parent` that is closed to other accounts. `tempfile`'s are open.
///
/// # Errors
/// I/O errors.
pub fn private_tempdir(parent: &Path, prefix: &str) -> io::Result<TempDir> {
    let permissions = Permissions::from_mode(OF_OWNER);
    tempfile::Builder::new().prefix(prefix).permissions(permissions).tempdir_in(parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(folder: &Path) -> u32 {
        fs::metadata(folder).unwrap().permissions().mode() & 0o7777
    }

    fn folder_with(mode: u32) -> TempDir {
        let folder = TempDir::new().unwrap();
        fs::set_permissions(&folder, Permissions::from_mode(mode)).unwrap();
        folder
    }

    #[test]
    fn new_and_existing_folders_are_closed_but_not_their_parents() {
        let parent = folder_with(0o755);
        let new = parent.path().join("cache");
        create_private(&new).unwrap();
        let temporary = private_tempdir(parent.path(), "rows-").unwrap();
        assert_eq!([&new, temporary.path(), parent.path()].map(mode), [0o700, 0o700, 0o755]);
        for close in [create_private, create_data_folder] {
            let existing = folder_with(0o775);
            close(existing.path()).unwrap();
            assert_eq!(mode(existing.path()), 0o700);
        }
    }

    #[test]
    fn a_folder_of_all_accounts_is_never_changed() {
        let shared = folder_with(0o1777);
        let error = create_private(shared.path()).unwrap_err();
        assert_eq!(error.to_string(), "cannot close it to other accounts: all accounts share it");
        create_data_folder(shared.path()).unwrap();
        assert_eq!(mode(shared.path()), 0o1777);
    }
}
