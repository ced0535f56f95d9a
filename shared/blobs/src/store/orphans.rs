//! Blobs of a lost database, which are set aside.

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use fleetune_spec::BlobHash;

use super::{BlobStore, sync_folder};
use crate::error::io_error;
use crate::{BlobError, StoredBlob};

/// Contains one folder for each cluster whose blobs this one does not know.
const ORPHANS: &str = "set-aside";

impl BlobStore {
    /// Moves blobs that are not in `kept` to the folder of their cluster, which sweeps ignore.
    /// Returns the folder and the number of moved blobs.
    pub fn archive_orphans(
        &self,
        kept: &HashSet<BlobHash>,
        cluster: &str,
    ) -> Result<(PathBuf, usize), BlobError> {
        let destination = self.folder.join(ORPHANS).join(cluster);
        fs::create_dir_all(&destination).map_err(io_error("create", &destination))?;
        let mut moved = 0;
        for (hash, path) in
            self.complete_blobs()?.into_iter().filter(|(hash, _)| !kept.contains(hash))
        {
            StoredBlob::rename(&path, &destination.join(hash.to_string()))
                .map_err(io_error("set aside", &path))?;
            moved += 1;
        }
        sync_folder(&destination)?;
        Ok((destination, moved))
    }

    /// Makes a blob available again that was set aside. Returns `false` if there is none. The file
    /// in the cluster's folder remains.
    pub(super) fn restore_orphan(&self, hash: BlobHash) -> Result<bool, BlobError> {
        let Some(from) = self.orphan_paths(hash).next() else { return Ok(false) };
        let whole = self.complete_path(hash);
        let shard = self.shard_of(&whole)?;
        match fs::hard_link(&from, &whole) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(io_error("link", &from)(error));
            }
            _ => sync_folder(shard)?,
        }
        Ok(true)
    }

    /// Returns the paths of a blob that was set aside.
    pub(super) fn orphan_paths(&self, hash: BlobHash) -> impl Iterator<Item = PathBuf> {
        let clusters = fs::read_dir(self.folder.join(ORPHANS)).into_iter().flatten().flatten();
        clusters.map(move |c| c.path().join(hash.to_string())).filter(|path| path.exists())
    }
}
