//! Folder of one repository in the cache of `huggingface_hub`.
//!
//! ```text
//!   models--ORG--NAME/refs/main              commit
//!                    /trees/COMMIT.json      names, sizes and hashes of its files
//!                    /blobs/HASH             content; HASH.*.incomplete while it is downloaded
//!                    /snapshots/COMMIT/FILE  link to a blob
//!                    /.no_exist/COMMIT/FILE  empty, for a file that the commit does not have
//!   .locks/models--ORG--NAME/HASH.lock       held by the process that downloads the blob
//! ```

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use fleetune_spec::file_identity::is_same_file;
use fleetune_spec::hub_id::model_with_owner;
use fleetune_spec::hub_name::is_commit;

use crate::error::if_present;
use crate::tree::Tree;
use crate::{Digest, HubError, Kind, Observer, RemoteFile, RepoId, Result};

/// Minimum size of a file for which a wait or a missing lock is worth a note.
const NOTED_BYTES_MIN: u64 = 8 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Cache {
    folder: PathBuf,
    locks: PathBuf,
}

impl Cache {
    pub(crate) fn new(root: &Path, repo: &RepoId) -> Self {
        let mut name = format!("{}--{}--{}", repo.kind().plural(), repo.owner(), repo.name());
        // Python names the folder as the user did: `gpt2` goes into `models--gpt2`.
        if repo.kind() == Kind::Model && model_with_owner(repo.name()) == repo.to_string() {
            let short = format!("models--{}", repo.name());
            if !root.join(&name).exists() && root.join(&short).exists() {
                name = short;
            }
        }
        Self { folder: root.join(&name), locks: root.join(".locks").join(name) }
    }

    pub(crate) fn snapshot(&self, commit: &str) -> PathBuf {
        self.folder.join("snapshots").join(commit)
    }

    pub(crate) fn absence(&self, commit: &str, name: &str) -> PathBuf {
        self.folder.join(".no_exist").join(commit).join(name)
    }

    pub(crate) fn blobs(&self) -> PathBuf {
        self.folder.join("blobs")
    }

    pub(crate) fn blob(&self, digest: &Digest) -> PathBuf {
        self.blobs().join(digest.as_str())
    }

    /// Returns the commit that a revision had, if a snapshot of it exists.
    pub(crate) fn commit(&self, revision: &str) -> Result<Option<String>> {
        let path = self.folder.join("refs").join(revision);
        let commit = match revision {
            commit if is_commit(commit) => Some(commit.to_owned()),
            _ => if_present(&path, fs::read_to_string(&path))?.map(|it| it.trim().to_owned()),
        };
        let Some(commit) = commit.filter(|commit| is_commit(commit)) else { return Ok(None) };
        let snapshot = self.snapshot(&commit);
        Ok(if_present(&snapshot, fs::metadata(&snapshot))?.map(|_| commit))
    }

    pub(crate) fn set_commit(&self, revision: &str, commit: &str) -> Result<()> {
        self.replace(&self.folder.join("refs").join(revision), |new| fs::write(new, commit))
    }

    fn tree_path(&self, commit: &str) -> PathBuf {
        self.folder.join("trees").join(format!("{commit}.json"))
    }

    pub(crate) fn tree(&self, commit: &str) -> Result<Option<Tree>> {
        let path = self.tree_path(commit);
        Ok(if_present(&path, fs::read(&path))?.and_then(|json| Tree::read(&json)))
    }

    pub(crate) fn set_tree(&self, commit: &str, tree: &Tree) -> Result<()> {
        self.replace(&self.tree_path(commit), |new| fs::write(new, serde_json::to_vec(tree)?))
    }

    /// Returns the names of the files in a snapshot, sorted.
    pub(crate) fn names(&self, commit: &str) -> Result<Vec<String>> {
        let (root, mut names) = (self.snapshot(commit), Vec::new());
        let mut folders = vec![String::new()];
        while let Some(prefix) = folders.pop() {
            let folder = root.join(&prefix);
            for entry in fs::read_dir(&folder).map_err(HubError::io(&folder))? {
                let entry = entry.map_err(HubError::io(&folder))?;
                let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
                if entry.file_type().map_err(HubError::io(&folder))?.is_dir() {
                    folders.push(format!("{name}/"));
                } else if bytes_of(&entry.path())?.is_some() {
                    names.push(name);
                }
            }
        }
        names.sort();
        Ok(names)
    }

    /// Creates the folders that a download needs.
    pub(crate) fn create_folders(&self) -> Result<()> {
        for folder in [&self.locks, &self.blobs(), &self.folder.join("snapshots")] {
            fs::create_dir_all(folder).map_err(HubError::io(folder))?;
        }
        Ok(())
    }

    /// Waits until no other process downloads the blob, as far as the file system's locks work.
    /// The lock ends with the returned file. It only saves bandwidth, so an error becomes a note.
    pub(crate) fn lock(&self, file: &RemoteFile, observer: &mut dyn Observer) -> Option<File> {
        let locked = self.wait_for_lock(file, observer);
        if let Err(error) = &locked
            && file.bytes >= NOTED_BYTES_MIN
        {
            let (title, locks) = (file.title(), self.locks.display());
            observer.note(&format!("{title}: downloading without a lock in {locks}: {error}"));
        }
        locked.ok()
    }

    fn wait_for_lock(&self, file: &RemoteFile, observer: &mut dyn Observer) -> io::Result<File> {
        let path = self.locks.join(format!("{}.lock", file.digest.as_str()));
        loop {
            let lock = File::options().append(true).create(true).open(&path)?;
            match lock.try_lock() {
                Ok(()) => {}
                Err(TryLockError::Error(error)) => return Err(error),
                Err(TryLockError::WouldBlock) => {
                    if file.bytes >= NOTED_BYTES_MIN {
                        observer.note(&format!("{}: waiting for another download", file.title()));
                    }
                    lock.lock()?;
                }
            }
            // Python removes a lock's file when it is done, and then the lock excludes nobody.
            if is_same_file(lock.metadata(), path.metadata())? {
                return Ok(lock);
            }
        }
    }

    /// Links a file of a snapshot to its blob.
    pub(crate) fn link(&self, file: &RemoteFile) -> Result<()> {
        let up = "../".repeat(file.name.split('/').count() + 1);
        let target = format!("{up}blobs/{}", file.digest.as_str());
        let path = self.snapshot(&file.commit).join(&file.name);
        self.replace(&path, |new| match std::os::unix::fs::symlink(&target, new) {
            // Some network drives have no links.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                fs::copy(self.blob(&file.digest), new).map(drop)
            }
            linked => linked,
        })
    }

    /// Replaces a file at once by the one that `create` makes.
    fn replace(&self, path: &Path, create: impl FnMut(&Path) -> io::Result<()>) -> Result<()> {
        let write = || {
            fs::create_dir_all(&self.locks)?;
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let new = tempfile::Builder::new().make_in(&self.locks, create)?;
            new.persist(path).map_err(io::Error::from)
        };
        write().map_err(HubError::io(path))
    }
}

/// Returns the size of a file; `None` if it is absent or a link to nothing.
pub(crate) fn bytes_of(path: &Path) -> Result<Option<u64>> {
    Ok(if_present(path, fs::metadata(path))?.map(|meta| meta.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Kind, Name};

    #[test]
    fn a_large_download_says_that_it_has_no_lock() {
        let (root, mut notes) = (tempfile::tempdir().unwrap(), Vec::<String>::new());
        let file = RemoteFile {
            repo: Name::parse(Kind::Model, "lab/tiny").unwrap().repo,
            commit: "c".repeat(40),
            name: "weights".into(),
            bytes: NOTED_BYTES_MIN,
            digest: Digest::parse(&"d".repeat(64)).unwrap(),
        };
        // The folder of the locks is missing.
        assert!(Cache::new(root.path(), &file.repo).lock(&file, &mut notes).is_none());
        assert!(notes[0].contains("weights: downloading without a lock in "), "{notes:?}");
    }

    #[test]
    fn a_lock_that_nfs_keeps_under_a_hidden_name_has_lost_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("blob.lock");
        let lock = File::create(&path).unwrap();
        assert!(is_same_file(lock.metadata(), path.metadata()).unwrap());
        // An NFS client renames an open file instead of removing it, so it still has a link.
        fs::rename(&path, folder.path().join(".nfs0001")).unwrap();
        assert!(!is_same_file(lock.metadata(), path.metadata()).unwrap());
        File::create(&path).unwrap();
        assert!(!is_same_file(lock.metadata(), path.metadata()).unwrap());
    }
}
