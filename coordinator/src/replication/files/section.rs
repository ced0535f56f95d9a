//! Reading and replacing of the part of a file that follows a prefix.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use fleetune_blobs::AtomicFile;
use fleetune_proto::v1::{FileLines, FilePrefix};

use crate::missing::found;

/// Number of bytes at the end of a prefix that stand for all of it.
const TAIL_BYTES: u64 = 4 << 10;

/// Content of a file when it was opened. A missing file is empty.
pub(super) struct Content {
    file: Option<File>,
    bytes: u64,
}

impl Content {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        match found(File::open(path))? {
            Some(file) => Ok(Self { bytes: file.metadata()?.len(), file: Some(file) }),
            None => Ok(Self { file: None, bytes: 0 }),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, start: u64, end: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (end - start) as usize];
        self.file.as_ref().map_or(Ok(()), |file| file.read_exact_at(&mut bytes, start))?;
        Ok(bytes)
    }

    /// Describes the first `bytes` bytes, which the file must have.
    pub(super) fn prefix(&self, name: String, bytes: u64) -> io::Result<FilePrefix> {
        let tail = self.read(bytes.saturating_sub(TAIL_BYTES), bytes)?;
        Ok(FilePrefix { name, bytes, tail_hash: blake3::hash(&tail).as_bytes().to_vec() })
    }

    pub(super) fn starts_with(&self, prefix: &FilePrefix) -> io::Result<bool> {
        Ok(prefix.bytes <= self.bytes
            && self.prefix(String::new(), prefix.bytes)?.tail_hash == prefix.tail_hash)
    }

    /// Returns all that follows the first `start` bytes.
    pub(super) fn after(&self, start: u64) -> io::Result<Vec<u8>> {
        self.read(start, self.bytes)
    }

    /// Returns the complete lines from `start` on that begin within `bytes_max` bytes.
    pub(super) fn lines(&self, start: u64, bytes_max: u64) -> io::Result<FileLines> {
        let end = self.bytes.min(start + bytes_max);
        let (mut content, more) = (self.read(start, end)?, end < self.bytes);
        if let Some(mut file) = self.file.as_ref().filter(|_| more && end > start) {
            file.seek(SeekFrom::Start(end))?;
            BufReader::new(file).read_until(b'\n', &mut content)?;
        }
        content.truncate(content.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1));
        Ok(FileLines { content, more })
    }
}

/// Replaces the part of a file after `start` by what `change` makes of it. Returns the new part,
/// and whether it differs. Nobody else may write to the file meanwhile.
pub(super) fn update(
    path: &Path,
    start: &FilePrefix,
    change: impl FnOnce(&[u8]) -> Vec<u8>,
) -> io::Result<(Vec<u8>, bool)> {
    let content = Content::open(path)?;
    if !content.starts_with(start)? {
        return Err(io::Error::other("the file has changed meanwhile"));
    }
    let old = content.after(start.bytes)?;
    let new = change(&old);
    if new == old {
        return Ok((new, false));
    }
    let file = AtomicFile::new(path).private();
    match (&content.file, new.strip_prefix(&old[..])) {
        (Some(_), Some(added)) => {
            OpenOptions::new()
                .create(true)
                .mode(0o600)
                .append(true)
                .open(path)?
                .write_all(added)?;
        }
        // A power failure must not cost the lines that were on the disk before.
        (Some(kept), None) => file.synced().write_with(|file| {
            io::copy(&mut kept.take(start.bytes), file)?;
            file.write_all(&new)
        })?,
        (None, _) => {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            file.write(&new)?;
        }
    }
    Ok((new, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_in_whole_lines_and_changed_only_after_a_known_prefix() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/file");
        let prefix = |bytes| Content::open(&path).unwrap().prefix(String::new(), bytes).unwrap();
        update(&path, &prefix(0), |_| b"one\ntwo\nthr".to_vec()).unwrap();
        let lines = |start, bytes_max| {
            let read = Content::open(&path).unwrap().lines(start, bytes_max).unwrap();
            (String::from_utf8(read.content).unwrap(), read.more)
        };
        assert_eq!(lines(0, 0), (String::new(), true));
        assert_eq!(lines(0, 1), ("one\n".into(), true));
        assert_eq!(lines(4, 99), ("two\n".into(), false));

        let (first, both) = (prefix(4), prefix(8));
        update(&path, &first, |old| [b"new\n", &old[..4]].concat()).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"one\nnew\ntwo\n");
        update(&path, &both, |_| Vec::new()).unwrap_err();
        assert!(!update(&path, &first, <[u8]>::to_vec).unwrap().1);
    }
}
