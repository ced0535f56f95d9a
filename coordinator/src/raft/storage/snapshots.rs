//! Files of snapshots, beside the database. Any thread can write or read one without the log.
//!
//! ```text
//!   snapshots/writing              the node's own next snapshot
//!   snapshots/incoming-CHECKSUM    a snapshot of the leader; an interrupted transfer continues it
//!        ▼ synced, renamed, folder synced
//!   snapshots/INDEX                the state after entry INDEX, then its BLAKE3 hash (32 bytes)
//! ```

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::{Disk, DiskSpace, StorageError};

const CHECKSUM_BYTES: u64 = blake3::OUT_LEN as u64;
const BUFFER_BYTES: usize = 1 << 20;
const INCOMING: &str = "incoming-";

/// Verified content of a snapshot.
pub(crate) type Content = BufReader<io::Take<File>>;

/// File of a snapshot, for a transfer. Its receiver verifies it.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) file: File,
    pub(crate) bytes: u64,
    pub(crate) checksum: blake3::Hash,
}

impl SnapshotFile {
    fn open(path: &Path) -> io::Result<Self> {
        let (file, mut checksum) = (File::open(path)?, [0; blake3::OUT_LEN]);
        let bytes = file.metadata()?.len();
        file.read_exact_at(&mut checksum, bytes.saturating_sub(CHECKSUM_BYTES))?;
        Ok(Self { file, bytes, checksum: checksum.into() })
    }

    /// Returns `None` if the content does not match the checksum.
    fn verify(mut self) -> io::Result<Option<Content>> {
        let bytes = self.bytes - CHECKSUM_BYTES;
        let found = blake3::Hasher::new().update_reader((&self.file).take(bytes))?.finalize();
        self.file.rewind()?;
        let content = BufReader::with_capacity(BUFFER_BYTES, self.file.take(bytes));
        Ok((found == self.checksum).then_some(content))
    }
}

/// Writer that hashes its bytes, and fails before it fills the disk under the log.
struct Hashing {
    file: File,
    hasher: blake3::Hasher,
    disk: Disk,
}

impl Write for Hashing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A small state is written even then, so that a coordinator can start.
        let is_large = self.hasher.count() > 0;
        if is_large && self.disk.space(0) != DiskSpace::Enough {
            return Err(ErrorKind::StorageFull.into());
        }
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct SnapshotFolder {
    /// Folder of the database.
    database: PathBuf,
    folder: PathBuf,
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    let path = path.to_owned();
    move |source| StorageError::Io { action, path, source }
}

impl SnapshotFolder {
    /// Opens or creates the snapshots of the database in the folder `database`.
    pub(crate) fn open(database: &Path) -> Result<Self, StorageError> {
        let folder = database.join("snapshots");
        let created = fs::create_dir_all(&folder).and_then(|()| File::open(database)?.sync_all());
        created.map_err(io_error("create", &folder))?;
        Ok(Self { database: database.to_owned(), folder })
    }

    fn path(&self, index: u64) -> PathBuf {
        self.folder.join(index.to_string())
    }

    /// Stores the state after entry `index` durably. Returns the size of the file.
    pub(crate) fn write(
        &self,
        index: u64,
        content: impl FnOnce(&mut BufWriter<dyn Write>) -> io::Result<()>,
    ) -> Result<u64, StorageError> {
        let path = self.folder.join("writing");
        let write = || {
            let (file, disk) = (File::create(&path)?, Disk::under(&self.folder));
            let hashing = Hashing { file, hasher: blake3::Hasher::new(), disk };
            let mut writer = BufWriter::with_capacity(BUFFER_BYTES, hashing);
            content(&mut writer)?;
            let Hashing { mut file, hasher, .. } = writer.into_inner().map_err(io::Error::from)?;
            file.write_all(hasher.finalize().as_bytes())?;
            self.publish(&path, index).map(|()| hasher.count() + CHECKSUM_BYTES)
        };
        // The space of a partial file is freed at once.
        write().inspect_err(|_| _ = fs::remove_file(&path)).map_err(io_error("write", &path))
    }

    fn publish(&self, file: &Path, index: u64) -> io::Result<()> {
        File::open(file)?.sync_all()?;
        fs::rename(file, self.path(index))?;
        File::open(&self.folder)?.sync_all()
    }

    /// Opens a snapshot without reading it.
    pub(crate) fn file(&self, index: u64) -> Result<SnapshotFile, StorageError> {
        self.open_file(&self.path(index), index)
    }

    fn open_file(&self, path: &Path, index: u64) -> Result<SnapshotFile, StorageError> {
        SnapshotFile::open(path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => self.damaged(index, "is missing"),
            ErrorKind::UnexpectedEof => self.damaged(index, "is cut short"),
            _ => io_error("read", path)(error),
        })
    }

    fn verified(&self, path: &Path, index: u64) -> Result<(u64, Content), StorageError> {
        let file = self.open_file(path, index)?;
        let bytes = file.bytes;
        let content = file.verify().map_err(io_error("read", path))?;
        Ok((bytes, content.ok_or_else(|| self.damaged(index, "fails its checksum"))?))
    }

    fn damaged(&self, index: u64, what: &str) -> StorageError {
        let what = format!("snapshot {index} {what}");
        StorageError::Damaged { path: self.database.clone(), what }
    }

    pub(crate) fn read(&self, index: u64) -> Result<Content, StorageError> {
        Ok(self.verified(&self.path(index), index)?.1)
    }

    /// Returns the path for a snapshot that arrives, and how many of its bytes are there. Deletes
    /// the parts of other snapshots.
    pub(crate) fn incoming(&self, checksum: blake3::Hash) -> Result<(PathBuf, u64), StorageError> {
        let name = format!("{INCOMING}{checksum}");
        self.remove_all(|other| other.starts_with(INCOMING) && other != name)?;
        let path = self.folder.join(name);
        let file = File::options().create(true).append(true).open(&path);
        let bytes = file.and_then(|file| file.metadata()).map_err(io_error("create", &path))?.len();
        Ok((path, bytes))
    }

    /// Stores a complete file of [`Self::incoming`] as snapshot `index`, and returns its size and
    /// content. Deletes it if it is damaged.
    pub(crate) fn adopt(&self, file: &Path, index: u64) -> Result<(u64, Content), StorageError> {
        let verified = self.verified(file, index).inspect_err(|_| _ = fs::remove_file(file))?;
        self.publish(file, index).map_err(io_error("store", file))?;
        Ok(verified)
    }

    /// Deletes the file of [`Self::incoming`].
    pub(crate) fn discard_incoming(&self) -> Result<(), StorageError> {
        self.remove_all(|name| name.starts_with(INCOMING))
    }

    /// Deletes the snapshots before `index`.
    pub(crate) fn discard_before(&self, index: u64) -> Result<(), StorageError> {
        self.remove_all(|name| name.parse().is_ok_and(|found: u64| found < index))
    }

    fn remove_all(&self, is_removed: impl Fn(&str) -> bool) -> Result<(), StorageError> {
        let remove = || -> io::Result<()> {
            for entry in fs::read_dir(&self.folder)? {
                let entry = entry?;
                if entry.file_name().to_str().is_some_and(&is_removed) {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(())
        };
        remove().map_err(io_error("clean", &self.folder))
    }
}
