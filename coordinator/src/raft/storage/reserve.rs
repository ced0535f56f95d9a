//! Free disk space, checked before it runs out.
//!
//! On a full disk, sled cannot write, and cannot even open its database. Therefore, nothing is
//! written if there is little space, a reserve file can be deleted to free some, and new work is
//! refused early. Running jobs can still finish.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use fleetune_proto::health::FREE_BYTES_MIN;
use fleetune_shared::ByteSize;
use nix::sys::statvfs::statvfs;

use super::StorageError;

const RESERVE_BYTES: usize = 8 << 20;

/// Bytes that sled writes in addition to the data: it fills whole segments and moves live data out
/// of old ones.
const WRITE_BYTES_AROUND: u64 = 2 << 20;

/// Result of a check for free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskSpace {
    Enough,
    Short { bytes_free: u64 },
}

/// File system of a folder.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    folder: PathBuf,
}

impl Disk {
    pub(crate) fn under(folder: &Path) -> Self {
        Self { folder: folder.to_owned() }
    }

    /// Checks whether there is enough free space for `bytes` more bytes.
    pub(crate) fn space(&self, bytes: u64) -> DiskSpace {
        match self.bytes_free() {
            Ok(bytes_free) if bytes_free < FREE_BYTES_MIN.saturating_add(bytes) => {
                DiskSpace::Short { bytes_free }
            }
            _ => DiskSpace::Enough,
        }
    }

    /// Returns the size of the file system.
    pub(crate) fn bytes_total(&self) -> nix::Result<u64> {
        let stat = statvfs(&self.folder)?;
        Ok(stat.blocks() as u64 * stat.fragment_size() as u64)
    }

    pub(crate) fn bytes_free(&self) -> nix::Result<u64> {
        let stat = statvfs(&self.folder)?;
        Ok(stat.blocks_available() as u64 * stat.fragment_size() as u64)
    }

    /// Returns an error if sled could not write `bytes` bytes. Creates the reserve file if there is
    /// enough space, and deletes it if there is little.
    pub(super) fn make_space(&self, bytes: usize) -> Result<(), StorageError> {
        let reserve = self.folder.join("reserve");
        // If the file system does not report its free space, only a failed write shows that it is
        // full.
        let Ok(bytes_free) = self.bytes_free() else { return Ok(()) };
        if bytes_free > FREE_BYTES_MIN && !reserve.exists() {
            let written = fs::File::create(&reserve)
                .and_then(|mut file| file.write_all(&vec![0x5a; RESERVE_BYTES]));
            if written.is_err() {
                let _ = fs::remove_file(&reserve);
            }
        } else if bytes_free < RESERVE_BYTES as u64 && fs::remove_file(&reserve).is_ok() {
            tracing::warn!(bytes_free, "the disk is nearly full, deleted {}", reserve.display());
        }
        match self.bytes_free() {
            Ok(bytes_free) if bytes_free < bytes as u64 + WRITE_BYTES_AROUND => {
                Err(self.full(bytes_free))
            }
            _ => Ok(()),
        }
    }

    /// Returns the error for a write that failed because the disk was full.
    pub(super) fn on_disk_full(&self) -> StorageError {
        self.full(self.bytes_free().unwrap_or(0))
    }

    fn full(&self, bytes_free: u64) -> StorageError {
        StorageError::Full { path: self.folder.clone(), bytes_free: ByteSize(bytes_free) }
    }
}
