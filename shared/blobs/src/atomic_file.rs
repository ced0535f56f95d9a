//! Replacement of a file in one step, so that readers never find a part of it.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".new";

/// File whose content is written to `NAME.new` and then renamed.
///
/// A failure removes that file. A kill leaves it, and the next write takes it over.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct AtomicFile<'a> {
    path: &'a Path,
    mode: u32,
    is_synced: bool,
    is_concurrent: bool,
}

impl<'a> AtomicFile<'a> {
    /// Describes a file with one writer, the mode that the umask gives, and no sync.
    pub fn new(path: &'a Path) -> Self {
        Self { path, mode: 0o666, is_synced: false, is_concurrent: false }
    }

    /// Lets only this user read it.
    pub fn private(self) -> Self {
        Self { mode: 0o600, ..self }
    }

    /// Syncs before the rename, so that a power failure leaves the old or the new content.
    pub fn synced(self) -> Self {
        Self { is_synced: true, ..self }
    }

    /// Allows several writers at once. Each uses a random name, which nobody removes after a kill.
    pub fn concurrent(self) -> Self {
        Self { is_concurrent: true, ..self }
    }

    /// Returns the file that the only writer of `path` leaves if it is killed.
    #[must_use]
    pub fn leftover_of(path: &Path) -> PathBuf {
        let mut leftover = path.to_owned();
        leftover.as_mut_os_string().push(SUFFIX);
        leftover
    }

    /// Replaces the content. The folder must exist.
    ///
    /// # Errors
    /// I/O errors, after which the old content stays.
    pub fn write(self, content: impl AsRef<[u8]>) -> io::Result<()> {
        self.write_with(|file| file.write_all(content.as_ref()))
    }

    /// Replaces the content with what `fill` writes.
    ///
    /// # Errors
    /// Those of [`Self::write`] and of `fill`.
    pub fn write_with(self, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        let parts = self.path.parent().zip(self.path.file_name());
        let (folder, name) = parts.ok_or(io::ErrorKind::IsADirectory)?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).create_new(self.is_concurrent);
        let mut new = tempfile::Builder::new()
            .prefix(name)
            .rand_bytes(if self.is_concurrent { 8 } else { 0 })
            .suffix(SUFFIX)
            .make_in(folder, |path| options.mode(self.mode).open(path))?;
        fill(new.as_file_mut())?;
        if self.is_synced {
            new.as_file().sync_all()?;
        }
        new.persist(self.path)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_file_is_replaced_whole_and_nothing_stays_beside_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("login.json");
        let holds = |content: &str, mode: u32| {
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(path.metadata().unwrap().mode() & 0o777, mode);
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        };
        let (file, leftover) = (AtomicFile::new(&path), AtomicFile::leftover_of(&path));
        fs::write(&leftover, "written before a kill").unwrap();
        let usual = leftover.metadata().unwrap().mode() & 0o777;
        file.write("first").unwrap();
        holds("first", usual);
        file.private().synced().write("secret").unwrap();
        holds("secret", 0o600);
        file.write_with(|_| Err(io::ErrorKind::StorageFull.into())).unwrap_err();
        holds("secret", 0o600);
        let file = file.concurrent();
        file.write_with(|slow| slow.write_all(b"slow").and_then(|()| file.write("quick"))).unwrap();
        holds("slow", usual);
    }
}
