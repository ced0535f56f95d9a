//! Hashes of large files from earlier commands, so that an unchanged model is not read again.
//!
//! A hash counts while the file has the same inode, size, and times of its last modification and
//! status change. The system sets the last of these at every write, and no program can set it back.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use fleetune_agent::create_private;
use fleetune_proto::client::hash_file;
use fleetune_shared::{BlobHash, ByteSize};

/// Minimum size of a file whose hash is kept. Smaller ones are hashed in milliseconds.
const BYTES_MIN: u64 = 16 << 20;

/// Minimum time since a file's last change. File systems round times, so a write soon after
/// another may leave them equal.
const SETTLED_AFTER: Duration = Duration::from_secs(2);

/// Folder with one entry for each file, named by its device and inode.
#[derive(Clone, Debug)]
pub(super) struct KnownHashes(pub(super) Option<PathBuf>);

impl KnownHashes {
    /// Returns the hash and size of a file, and reads the file only if it is new or has changed.
    /// `hashed` is called with the length of each part that is read.
    pub(super) fn hash(
        &self,
        path: &Path,
        now: SystemTime,
        hashed: impl Fn(u64) + Sync,
    ) -> io::Result<(BlobHash, ByteSize)> {
        let before = fs::metadata(path)?;
        let (Some(folder), true) = (&self.0, before.len() >= BYTES_MIN) else {
            return hash_file(path, hashed);
        };
        let (entry, state) =
            (folder.join(format!("{}-{}", before.dev(), before.ino())), state_of(&before));
        // An entry that cannot be read or written only costs the time to hash the file.
        let text = fs::read_to_string(&entry).unwrap_or_default();
        if let Some(blob) = text.strip_prefix(&state).and_then(|blob| blob.parse().ok()) {
            return Ok((blob, ByteSize(before.len())));
        }
        let (blob, bytes) = hash_file(path, hashed)?;
        let changed =
            SystemTime::UNIX_EPOCH + Duration::from_secs(before.ctime().unsigned_abs() + 1);
        if now >= changed + SETTLED_AFTER && state_of(&fs::metadata(path)?) == state {
            let _ =
                create_private(folder).and_then(|()| fs::write(&entry, format!("{state}{blob}")));
        }
        Ok((blob, bytes))
    }
}

fn state_of(meta: &Metadata) -> String {
    let (modified, changed) =
        ((meta.mtime(), meta.mtime_nsec()), (meta.ctime(), meta.ctime_nsec()));
    format!("{} {} {modified:?} {changed:?} ", meta.ino(), meta.len())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn a_file_is_read_again_only_if_it_may_have_changed() {
        let folder = tempfile::tempdir().unwrap();
        let (known, path) =
            (KnownHashes(Some(folder.path().join("hashes"))), folder.path().join("model"));
        let file = File::create(&path).unwrap();
        file.set_len(BYTES_MIN).unwrap();
        let hash = |now| {
            let was_read = AtomicBool::new(false);
            let (blob, _) =
                known.hash(&path, now, |_| was_read.store(true, Ordering::Relaxed)).unwrap();
            (blob, was_read.into_inner())
        };
        let (now, later) = (SystemTime::now(), SystemTime::now() + Duration::from_secs(60));
        let first = hash(now).0;
        assert_eq!([hash(later), hash(later)], [(first, true), (first, false)]);

        // The size and the time of modification stay the same.
        let before = file.metadata().unwrap();
        while state_of(&file.metadata().unwrap()) == state_of(&before) {
            file.write_all_at(b"x", 5).unwrap();
            file.set_modified(before.modified().unwrap()).unwrap();
        }
        let (second, was_read) = hash(later);
        assert!(was_read && second != first);
    }
}
