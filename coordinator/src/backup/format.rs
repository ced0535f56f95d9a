//! Layout of a backup's folder.
//!
//! ```text
//!   backup.json        the manifest: format, cluster, point of its history, and the hash of the index
//!   backup.lock        locked while a command uses the folder
//!   restored.json      highest number that a restore from here has given its first job
//!   blobs/ab/<hash>    the index, the files that it names, and the blobs of the state
//!   incoming/<hash>    content of an unfinished run, which the next one continues
//! ```
//!
//! Replacing the manifest is the one step that turns the previous backup into the next.

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::Path;

use fleetune_blobs::{AtomicFile, BlobFolder};
use fleetune_scheduler::state::HistoryPoint;
use fleetune_shared::BlobHash;
use fleetune_shared::protocol::PROTOCOL;
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::disk::sync_paths;
use crate::fleet_state::FleetState;
use crate::missing::found;
use crate::raft::Machine as _;

/// Version of this layout.
const FORMAT: u32 = 1;

pub(super) const MANIFEST: &str = "backup.json";
/// File that a kill during [`Manifest::write`] leaves.
pub(super) const NEXT_MANIFEST: &str = "backup.json.new";
pub(super) const LOCK: &str = "backup.lock";
pub(super) const RESTORED: &str = "restored.json";

/// Names of the entries that are no copied files of a data folder.
pub(super) const STATE: &str = "state";
pub(super) const AUTHORITY: [&str; 2] = ["authority.pem", "authority.key"];

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    format: u32,
    pub(super) cluster: String,
    /// `None` until the first run has finished.
    pub(super) index: Option<BlobHash>,
    /// `None` also if version 0.3.0 has sent or stored the state.
    pub(super) point: Option<HistoryPoint>,
}

/// Content of a complete backup. The state names its blobs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Index {
    pub(super) taken_ms: u64,
    /// Protocol number of the coordinator that wrote the state. Every release refuses a higher one than its
    /// own under this key.
    #[serde(rename = "level")]
    pub(super) protocol: u32,
    pub(super) files: Vec<NamedFile>,
    /// Blobs of the state that the fleet had lost.
    pub(super) lost: Vec<BlobHash>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NamedFile {
    pub(super) name: String,
    pub(super) hash: BlobHash,
    pub(super) bytes: u64,
    /// As in `BackupEntry`.
    pub(super) stamp: u64,
}

/// Returns whether `folder` has a backup, or a part of one.
pub(crate) fn is_backup(folder: &Path) -> io::Result<bool> {
    Ok(folder.join(MANIFEST).try_exists()? || folder.join(LOCK).try_exists()?)
}

pub(super) fn blobs_in(folder: &Path) -> BlobFolder {
    BlobFolder::new(folder.join("blobs"))
}

/// Returns the error for a file that a restore cannot do without.
pub(super) fn damaged(what: &str, path: &Path) -> BackupError {
    let path = path.display();
    BackupError::Damaged(format!(
        "the backup's {what} is missing or damaged: {path}; use another copy of the backup"
    ))
}

/// Returns the error for a backup with `what`, which only a later version knows.
pub(super) fn too_new(folder: &Path, what: &str) -> BackupError {
    let why = format!("a newer version of Fleetune made this backup ({what}); use that version");
    BackupError::refused(folder, why)
}

impl Manifest {
    pub(super) fn new(
        cluster: String,
        index: Option<BlobHash>,
        point: Option<HistoryPoint>,
    ) -> Self {
        Self { format: FORMAT, cluster, index, point }
    }

    /// Returns `None` if the folder has no manifest.
    pub(super) fn read(folder: &Path) -> Result<Option<Self>, BackupError> {
        let path = folder.join(MANIFEST);
        let bytes = found(fs::read(&path)).map_err(BackupError::io("read", &path))?;
        bytes.map(|bytes| Self::parse(&bytes, folder)).transpose()
    }

    fn parse(bytes: &[u8], folder: &Path) -> Result<Self, BackupError> {
        /// The only key that every format has.
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let unreadable = |error| {
            let path = folder.join(MANIFEST);
            let path = path.display();
            BackupError::Damaged(format!(
                "{path} is damaged, or is not of a Fleetune backup ({error}); use another folder"
            ))
        };
        match serde_json::from_slice(bytes).map_err(unreadable)? {
            Version { format: ..=FORMAT } => serde_json::from_slice(bytes).map_err(unreadable),
            Version { format } => {
                Err(too_new(folder, &format!("format {format}, expected at most {FORMAT}")))
            }
        }
    }

    /// Replaces the manifest durably.
    pub(super) fn write(&self, folder: &Path) -> Result<(), BackupError> {
        let path = folder.join(MANIFEST);
        let file = AtomicFile::new(&path).private().synced();
        let written = file.write_with(|file| writeln!(file, "{}", serde_json::to_string(self)?));
        written.map_err(BackupError::io("write", &path))?;
        sync_paths(&[folder.to_owned()])
    }
}

impl Index {
    /// Reads and verifies the index with this hash. Refuses that of a newer version.
    pub(super) fn read(folder: &Path, hash: BlobHash) -> Result<Self, BackupError> {
        /// The only key that the index of every version has.
        #[derive(Deserialize)]
        struct Version {
            level: u32,
        }
        let path = blobs_in(folder).path(hash);
        let bytes = found(fs::read(&path)).map_err(BackupError::io("read", &path))?;
        let bytes = bytes.filter(|bytes| blake3::hash(bytes) == hash.0);
        let bytes = bytes.ok_or_else(|| damaged("index", &path))?;
        let unreadable = |_: serde_json::Error| damaged("index", &path);
        let Version { level } = serde_json::from_slice(&bytes).map_err(unreadable)?;
        if level > PROTOCOL {
            return Err(too_new(folder, &format!("protocol {level}, expected at most {PROTOCOL}")));
        }
        serde_json::from_slice(&bytes).map_err(unreadable)
    }

    /// Reads and verifies the state.
    pub(super) fn state(&self, folder: &Path) -> Result<FleetState, BackupError> {
        let state = self.files.iter().find(|file| file.name == STATE);
        let hash = state.ok_or_else(|| damaged("state", folder))?.hash;
        let path = blobs_in(folder).path(hash);
        let verified = File::open(&path).and_then(|mut file| {
            let is_whole = blake3::Hasher::new().update_reader(&file)?.finalize() == hash.0;
            file.rewind().map(|()| is_whole.then_some(file))
        });
        let file = found(verified).map_err(BackupError::io("read", &path))?.flatten();
        FleetState::restore(file.ok_or_else(|| damaged("state", &path))?)
            .map_err(|error| too_new(folder, &format!("its state is unreadable: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_manifest_is_read_or_refused_with_its_folder() {
        let parse = |bytes: &[u8]| Manifest::parse(bytes, Path::new("nightly"));
        let manifest = Manifest::new("lab".into(), Some(BlobHash([7; 32])), None);
        let good = serde_json::to_vec(&manifest).unwrap();
        assert_eq!(parse(&good).unwrap().index, manifest.index);
        for at in 0..good.len() {
            assert!(matches!(parse(&good[..at]), Err(BackupError::Damaged(_))));
            for byte in [0, b'"', b'9', b'-', b'[', 0xff] {
                let changed = [&good[..at], &[byte], &good[at + 1..]].concat();
                if let Err(error) = parse(&changed) {
                    assert!(error.to_string().starts_with("nightly"), "{error}");
                }
            }
        }
        let newer = parse(br#"{"format": 2, "index": []}"#).unwrap_err().to_string();
        assert!(newer.contains("newer version") && newer.contains("format 2"), "{newer}");
    }
}
