//! Upload by a hard link, for a client on the file system of the store.
//!
//! The link looks like an upload that was interrupted after its last byte. The client resumes it,
//! and the store verifies, syncs and publishes it like any other.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use fleetune_spec::BlobHash;

use super::partial_path_in;

/// Partial file that is a hard link. Dropping it removes the link if the store has not taken it.
#[derive(Debug)]
pub struct LinkedUpload {
    path: PathBuf,
    inode: u64,
}

impl LinkedUpload {
    /// Links `file` into the store in the folder `store`. Nothing may write to `file` afterwards.
    ///
    /// # Errors
    /// If the store is on another file system, could not open the file for writing, or has a part
    /// of this blob. The caller then sends the bytes.
    pub fn new(store: &Path, file: &Path, hash: BlobHash) -> io::Result<Self> {
        let (path, own) = (partial_path_in(store, hash), fs::symlink_metadata(file)?);
        let user = fs::metadata(path.parent().unwrap_or(store))?.uid();
        if !own.is_file() || own.uid() != user || own.permissions().readonly() {
            return Err(ErrorKind::PermissionDenied.into());
        }
        fs::hard_link(file, &path)?;
        Ok(Self { path, inode: own.ino() })
    }
}

impl Drop for LinkedUpload {
    fn drop(&mut self) {
        let is_own = |found: Metadata| found.ino() == self.inode;
        if fs::metadata(&self.path).is_ok_and(is_own) {
            // The store removes a partial file after a day in any case.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use tempfile::TempDir;

    use super::*;
    use crate::{BlobError, BlobStore, Presence};

    fn store_and_file() -> (TempDir, BlobStore, PathBuf, BlobHash) {
        let folder = TempDir::new().unwrap();
        let (store, file) = (BlobStore::open(folder.path()).unwrap(), folder.path().join("file"));
        fs::write(&file, "weights").unwrap();
        (folder, store, file, BlobHash(*blake3::hash(b"weights").as_bytes()))
    }

    #[test]
    fn a_link_under_a_wrong_hash_is_refused_and_its_file_stays() {
        let (folder, store, file, _) = store_and_file();
        let wrong = BlobHash([7; 32]);
        let _link = LinkedUpload::new(folder.path(), &file, wrong).unwrap();
        let finished = store.upload(wrong, 7, 7).unwrap().unwrap().finish();
        assert!(matches!(finished, Err(BlobError::Mismatch { .. })));
        assert_eq!(store.stat(wrong).unwrap(), Presence::Absent);
        assert_eq!(fs::read_to_string(&file).unwrap(), "weights");
    }

    #[test]
    fn an_unused_link_is_removed_and_another_upload_is_left_alone() {
        let (folder, store, file, hash) = store_and_file();
        let link = || LinkedUpload::new(folder.path(), &file, hash);
        drop(link().unwrap());
        assert_eq!(store.stat(hash).unwrap(), Presence::Absent);

        let replaced = link().unwrap();
        fs::remove_file(store.partial_path(hash)).unwrap();
        store.upload(hash, 7, 0).unwrap().unwrap().append(b"wei").unwrap();
        drop(replaced);
        assert_eq!(link().unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(store.stat(hash).unwrap(), Presence::Partial { bytes: 3 });
    }

    #[test]
    fn no_upload_appends_to_a_linked_file() {
        let (folder, store, file, hash) = store_and_file();
        let _link = LinkedUpload::new(folder.path(), &file, hash).unwrap();
        assert!(matches!(store.upload(hash, 9, 7), Err(BlobError::Length { .. })));
    }

    #[test]
    fn a_read_only_file_is_not_linked() {
        let (folder, store, file, hash) = store_and_file();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o444)).unwrap();
        let refused = LinkedUpload::new(folder.path(), &file, hash).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::PermissionDenied);
        assert_eq!(store.stat(hash).unwrap(), Presence::Absent);
    }
}
