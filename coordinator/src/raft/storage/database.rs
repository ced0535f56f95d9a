//! sled 0.34 behind [`KeyValue`], with workarounds for its weaknesses:
//!
//! - `flush` leaves data in the drive's cache. Each write therefore calls fdatasync on sled's file.
//! - Opening a truncated file can panic. The panic is caught and returned as an error.
//! - A damaged file can open as a shorter history, which [`watermark`](super::watermark) detects.
//! - After an error on a full disk, sled refuses all requests. The database is then opened again.
//! - sled's threads may use the file for a moment after the database is dropped. Opening waits.
//! - A kill while sled writes its page table leaves a file that sled reads as a complete table.
//!   Opening deletes it; sled still has the previous table and its log.
//! - The cache has 1 GiB by default. It is set to 64 MiB.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use fleetune_shared::protocol::PROTOCOL;

use super::format::{check_format, write_format};
use super::watermark::{Mark, Watermark};
use super::{Disk, KeyValue, Pair, StorageError, VALUE_BYTES_MAX, Write};

const CACHE_BYTES: u64 = 64 << 20;

/// Time to wait for sled's lock. After the last handle is dropped, sled's threads hold the file and
/// its lock until they have finished their queue, which takes milliseconds. If the lock is held for
/// longer, another process owns it.
const LOCK_WITHIN: Duration = Duration::from_secs(3);

/// Key for the number of the last batch, which is written with every batch.
const SEQUENCE: &[u8] = b"sequence";

#[derive(Debug)]
pub(crate) struct Database {
    /// `None` after the disk was full.
    open: Option<Open>,
    disk: Disk,
    folder: PathBuf,
    watermark: Watermark,
    sequence: u64,
}

#[derive(Debug)]
struct Open {
    sled: sled::Db,
    /// sled's file, opened a second time for fdatasync.
    file: File,
}

impl Database {
    /// Opens or creates the database in `folder`. Refuses that of a newer version before any change.
    pub(crate) fn open(folder: &Path) -> Result<Self, StorageError> {
        let io = |action, path: &Path| {
            let path = path.to_owned();
            move |source| StorageError::Io { action, path, source }
        };
        let format = check_format(folder)?;
        fs::create_dir_all(folder).map_err(io("create", folder))?;
        let disk = Disk::under(folder);
        disk.make_space(0)?;
        if format != Some(PROTOCOL) {
            write_format(folder)?;
        }
        let damaged = |what| StorageError::Damaged { path: folder.to_owned(), what };

        let mark_path = folder.join("watermark");
        let watermark = Watermark::open(&mark_path).map_err(io("open", &mark_path))?;
        let mark = watermark.read().map_err(io("read", &mark_path))?;

        let sled_folder = folder.join("sled");
        let sled = open_sled(&sled_folder, folder)?;
        let file_path = sled_folder.join("db");
        let file = File::open(&file_path).map_err(io("open", &file_path))?;
        // The names of the files must also survive a power failure.
        for created in [sled_folder.as_path(), folder] {
            let synced = File::open(created).and_then(|f| f.sync_all());
            synced.map_err(io("sync", created))?;
        }

        let wrong = |source| StorageError::Database { path: folder.to_owned(), source };
        let sequence = match sled.get(SEQUENCE).map_err(wrong)?.as_deref() {
            None => 0,
            Some(bytes) => u64::from_be_bytes(bytes.try_into().map_err(|_| {
                damaged(format!("its batch number has {} bytes, expected 8", bytes.len()))
            })?),
        };
        match mark {
            Mark::Unreadable => return Err(damaged("its watermark is unreadable".into())),
            Mark::At(durable) if durable > sequence => {
                return Err(damaged(format!(
                    "it holds batches up to {sequence}, but batch {durable} was durable"
                )));
            }
            Mark::At(_) | Mark::Fresh => {}
        }
        let open = Some(Open { sled, file });
        Ok(Self { open, disk, folder: folder.to_owned(), watermark, sequence })
    }

    /// Opens the database again after the disk was full.
    fn reopen(&mut self) -> Result<(), StorageError> {
        if self.open.is_none() {
            *self = Self::open(&self.folder.clone())?;
        }
        Ok(())
    }

    fn write_open(&mut self, batch: &[Write]) -> Result<(), StorageError> {
        let Some(Open { sled, file }) = &self.open else {
            return Err(self.disk.on_disk_full());
        };
        let next = self.sequence + 1;
        let mut writes = sled::Batch::default();
        for write in batch {
            match write {
                Write::Put(key, value) => {
                    debug_assert!(value.len() <= VALUE_BYTES_MAX);
                    writes.insert(key.as_slice(), value.as_slice());
                }
                Write::Delete(key) => writes.remove(key.as_slice()),
            }
        }
        writes.insert(SEQUENCE, &next.to_be_bytes());
        sled.apply_batch(writes).map_err(|source| self.storage_error(source))?;
        sled.flush().map_err(|source| self.storage_error(source))?;
        file.sync_data().map_err(self.io("sync"))?;
        self.watermark.write(next).map_err(self.io("write the watermark of"))?;
        self.sequence = next;
        Ok(())
    }

    fn io(&self, action: &'static str) -> impl FnOnce(std::io::Error) -> StorageError {
        let path = self.folder.clone();
        move |source| StorageError::Io { action, path, source }
    }

    fn storage_error(&self, source: sled::Error) -> StorageError {
        StorageError::Database { path: self.folder.clone(), source }
    }
}

fn open_sled(path: &Path, folder: &Path) -> Result<sled::Db, StorageError> {
    let since = Instant::now();
    loop {
        match try_open_sled(path, folder) {
            Err(StorageError::Locked { .. }) if since.elapsed() < LOCK_WITHIN => {
                thread::sleep(Duration::from_millis(10));
            }
            opened => return opened,
        }
    }
}

/// Deletes the page tables that sled began to write in `path` and did not finish.
fn remove_unfinished_tables(path: &Path, folder: &Path) -> Result<(), StorageError> {
    let io = |source| StorageError::Io { action: "clean", path: path.to_owned(), source };
    // On NFS, an exclusive lock needs a file that is open for writing (flock(2)).
    let file = match File::options().write(true).open(path.join("db")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(io)?,
    };
    // This is sled's lock, so no other process is writing such a file.
    file.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => StorageError::Locked { path: folder.to_owned() },
        TryLockError::Error(source) => io(source),
    })?;
    for entry in fs::read_dir(path).map_err(io)? {
        let table = entry.map_err(io)?.path();
        if table.extension().is_some_and(|extension| extension == "generating") {
            fs::remove_file(table).map_err(io)?;
        }
    }
    file.unlock().map_err(io)
}

fn try_open_sled(path: &Path, folder: &Path) -> Result<sled::Db, StorageError> {
    remove_unfinished_tables(path, folder)?;
    let config = sled::Config::new()
        .path(path)
        .cache_capacity(CACHE_BYTES)
        .flush_every_ms(None)
        .print_profile_on_drop(false);
    let damaged = |what| StorageError::Damaged { path: folder.to_owned(), what };
    match catch_unwind(AssertUnwindSafe(|| config.open())) {
        Ok(Ok(db)) => Ok(db),
        Ok(Err(sled::Error::Io(error))) if error.to_string().contains("lock") => {
            Err(StorageError::Locked { path: folder.to_owned() })
        }
        Ok(Err(sled::Error::Corruption { .. })) => Err(damaged("sled found corruption".into())),
        Ok(Err(sled::Error::Unsupported(text))) => Err(damaged(format!("sled: {text}"))),
        Ok(Err(source)) => Err(StorageError::Database { path: folder.to_owned(), source }),
        Err(panic) => {
            let text = panic
                .downcast_ref::<String>()
                .cloned()
                .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
                .unwrap_or_default();
            Err(damaged(format!("sled cannot read it ({text})")))
        }
    }
}

impl KeyValue for Database {
    fn scan(&self, prefix: &[u8]) -> Result<Vec<Pair>, StorageError> {
        let Open { sled, .. } = self.open.as_ref().ok_or_else(|| self.disk.on_disk_full())?;
        let read = || {
            sled.scan_prefix(prefix)
                .map(|pair| pair.map(|(key, value)| (key.to_vec(), value.to_vec())))
                .collect::<Result<_, _>>()
        };
        match catch_unwind(AssertUnwindSafe(read)) {
            Ok(pairs) => pairs.map_err(|source| self.storage_error(source)),
            Err(_) => Err(self.damaged("sled cannot read a page".into())),
        }
    }

    fn write(&mut self, batch: &[Write]) -> Result<(), StorageError> {
        let bytes = batch.iter().map(|write| match write {
            Write::Put(key, value) => key.len() + value.len(),
            Write::Delete(key) => key.len(),
        });
        self.disk.make_space(bytes.sum())?;
        match self.reopen().and_then(|()| self.write_open(batch)) {
            // Other processes used the space after it was checked.
            Err(error) if error.is_full() => {
                self.open = None;
                Err(self.disk.on_disk_full())
            }
            written => written,
        }
    }

    fn folder(&self) -> &Path {
        &self.folder
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_while_sled_writes_its_page_table_loses_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let pair = (b"key".to_vec(), b"value".to_vec());
        let put = Write::Put(pair.0.clone(), pair.1.clone());
        Database::open(folder.path()).unwrap().write(&[put]).unwrap();
        for written in [0, 100] {
            let table = folder.path().join("sled/snap.0000000000FFFFFF.generating");
            fs::write(table, vec![7; written]).unwrap();
            let found = Database::open(folder.path()).unwrap().scan(b"key").unwrap();
            assert_eq!(found, std::slice::from_ref(&pair));
        }
    }
}
