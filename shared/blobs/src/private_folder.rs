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
/// Extensions of the files that services write.
const OWN_TYPES: [&str; 6] = ["json", "jsonl", "key", "lock", "new", "pem"];
/// Entry in the root of a volume.
const OF_FILE_SYSTEM: &str = "lost+found";

/// Creates a folder and its parents if it is missing, and closes the folder to other accounts.
///
/// # Errors
/// I/O errors. [`ErrorKind::PermissionDenied`] for an open folder that is not this account's alone.
pub fn create_private(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(OF_OWNER).create(folder)?;
    close(folder)
}

fn close(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & OF_OTHERS == 0 {
        return Ok(());
    }
    let closed = match mode & STICKY {
        0 => fs::set_permissions(path, Permissions::from_mode(mode & !OF_OTHERS)),
        _ => Err(io::Error::new(ErrorKind::PermissionDenied, "all accounts share it")),
    };
    closed.map_err(|error| {
        io::Error::new(error.kind(), format!("cannot close it to other accounts: {error}"))
    })
}

/// Does the same for the data folder of a service, whose own entries have `names` before their first
/// dot. If the folder has other entries, as a home folder does, or is not this account's alone, only
/// the service's entries are closed. Its umask closes those that it creates later.
///
/// # Errors
/// I/O errors. [`ErrorKind::PermissionDenied`] if such an entry stays open.
pub fn create_data_folder(folder: &Path, names: &[&str]) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(OF_OWNER).create(folder)?;
    if fs::metadata(folder)?.permissions().mode() & OF_OTHERS == 0 {
        return Ok(());
    }
    let (mut own, mut has_others) = (Vec::new(), false);
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        if is_own_entry(&name.to_string_lossy(), entry.file_type()?.is_dir(), names) {
            own.push(entry.path());
        } else {
            has_others |= name != OF_FILE_SYSTEM;
        }
    }
    match (!has_others).then(|| close(folder)) {
        Some(Err(error)) if error.kind() != ErrorKind::PermissionDenied => Err(error),
        Some(Ok(())) => Ok(()),
        Some(Err(_)) | None => own.iter().try_for_each(|entry| close(entry)),
    }
}

/// Returns whether an entry is a service's, as `agent.key` is, and not a user's, as `agent.py` is.
fn is_own_entry(name: &str, is_folder: bool, names: &[&str]) -> bool {
    let mut parts = name.split('.');
    parts.next().is_some_and(|stem| names.contains(&stem))
        && (is_folder || parts.next().is_none_or(|it| OWN_TYPES.contains(&it)))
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
        for close in [create_private, |folder: &Path| create_data_folder(folder, &[])] {
            let existing = folder_with(0o775);
            close(existing.path()).unwrap();
            assert_eq!(mode(existing.path()), 0o700);
        }
    }

    #[test]
    fn a_data_folder_with_files_of_the_user_keeps_its_mode_and_theirs() {
        let home = folder_with(0o755);
        let [own, users] = ["raft.old", "paper"].map(|name| home.path().join(name));
        for folder in [&own, &users] {
            fs::create_dir(folder).unwrap();
            fs::set_permissions(folder, Permissions::from_mode(0o755)).unwrap();
        }
        create_data_folder(home.path(), &["raft"]).unwrap();
        assert_eq!([home.path(), &own, &users].map(mode), [0o755, 0o700, 0o755]);
        create_data_folder(home.path(), &["raft", "paper"]).unwrap();
        assert_eq!(mode(home.path()), 0o700);
    }

    #[test]
    fn a_file_of_the_user_may_share_the_stem_of_a_services_file() {
        let is_own = |name| is_own_entry(name, false, &["agent", "audit"]);
        assert!(["agent", "agent.key", "audit.jsonl.1"].into_iter().all(is_own));
        assert!(!["agent.py", "agent.log", "paper.json"].into_iter().any(is_own));
    }

    #[test]
    fn a_folder_of_all_accounts_is_never_changed() {
        let shared = folder_with(0o1777);
        let error = create_private(shared.path()).unwrap_err();
        assert_eq!(error.to_string(), "cannot close it to other accounts: all accounts share it");
        create_data_folder(shared.path(), &[]).unwrap();
        assert_eq!(mode(shared.path()), 0o1777);
    }
}
