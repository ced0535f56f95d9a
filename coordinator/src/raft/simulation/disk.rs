//! A disk that fills up, syncs slowly and loses power.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_shared::ByteSize;
use parking_lot::{Mutex, MutexGuard};

use crate::raft::storage::{KeyValue, Pair, StorageError, Write};

#[derive(Clone, Default)]
pub(super) struct Platter {
    durable: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Batches that were acknowledged and are not durable.
    unsynced: Vec<Write>,
    /// Files of snapshots by index.
    pub(super) snapshots: BTreeMap<u64, Vec<u8>>,
    pub(super) is_full: bool,
    /// Loss of power during the next write, and whether its batch survives.
    pub(super) fails_during_write: Option<bool>,
    /// Planted bug: a write returns before its sync.
    pub(super) acknowledges_early: bool,
    /// Duration of a sync.
    pub(super) sync_ms: u64,
    /// Time that the process has waited for syncs in its current round.
    pub(super) waited_ms: u64,
}

impl Platter {
    pub(super) fn sync(&mut self) {
        for write in self.unsynced.drain(..) {
            match write {
                Write::Put(key, value) => self.durable.insert(key, value),
                Write::Delete(key) => self.durable.remove(&key),
            };
        }
    }

    /// Returns whether the database and the snapshots of an earlier time are unchanged.
    pub(super) fn has_all_of(&self, before: &Self) -> bool {
        let is_kept = |(index, file)| self.snapshots.get(index) == Some(file);
        self.durable == before.durable && before.snapshots.iter().all(is_kept)
    }

    pub(super) fn lose_power(&mut self) {
        self.unsynced.clear();
        self.fails_during_write = None;
    }
}

/// Handle of a disk, which outlives the processes that use it.
#[derive(Clone, Default)]
pub(super) struct Disk(Arc<Mutex<Platter>>);

impl Disk {
    pub(super) fn lock(&self) -> MutexGuard<'_, Platter> {
        self.0.lock()
    }
}

impl KeyValue for Disk {
    /// Returns durable pairs only, because a log is read only at a start.
    fn scan(&self, prefix: &[u8]) -> Result<Vec<Pair>, StorageError> {
        let disk = self.lock();
        let pairs = disk.durable.iter().filter(|(key, _)| key.starts_with(prefix));
        Ok(pairs.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn write(&mut self, batch: &[Write]) -> Result<(), StorageError> {
        let (mut disk, path) = (self.lock(), PathBuf::new());
        if disk.is_full {
            return Err(StorageError::Full { path, bytes_free: ByteSize(0) });
        }
        disk.unsynced.extend_from_slice(batch);
        disk.waited_ms += disk.sync_ms;
        if disk.fails_during_write.unwrap_or(!disk.acknowledges_early) {
            disk.sync();
        }
        match disk.fails_during_write {
            Some(_) => {
                Err(StorageError::Io { action: "sync", path, source: ErrorKind::Other.into() })
            }
            None => Ok(()),
        }
    }

    fn folder(&self) -> &Path {
        Path::new("")
    }
}
