//! Last step of a download, which gives the complete file its name.
//!
//! Downloads of one blob to one path share the partial file without a lock, since they write the
//! same verified bytes. But once one has finished, the partial name is free or has a newer file.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind::NotFound;
use std::io::{self, Seek};
use std::os::unix::fs::FileExt;
use std::path::Path;

use fleetune_shared::file_identity::is_same_file;

/// Size of the pieces in which two files are compared.
const PIECE_BYTES: usize = 1 << 16;

/// Puts the content of `file`, which was opened as `partial`, at `path` in one step.
pub(super) fn publish(file: &File, partial: &Path, path: &Path) -> io::Result<()> {
    if is_same_file(file.metadata(), path.symlink_metadata())? {
        return Ok(());
    }
    let random = RandomState::new().hash_one(partial);
    let own = partial.with_extension(format!("{random:x}.partial"));
    let published = claim(file, partial, &own).and_then(|()| match has_content(file, path) {
        // On NFS, replacing the file would fail its readers on other machines.
        Ok(true) => fs::remove_file(&own),
        Ok(false) | Err(_) => fs::rename(&own, path),
    });
    published.inspect_err(|_| _ = fs::remove_file(&own))
}

/// Moves `file` to `own`, which no other download knows, or copies it there if it has lost its name.
fn claim(mut file: &File, partial: &Path, own: &Path) -> io::Result<()> {
    if is_same_file(file.metadata(), partial.symlink_metadata())? {
        match fs::rename(partial, own) {
            Ok(()) if is_same_file(file.metadata(), own.symlink_metadata())? => return Ok(()),
            // The name went to a later download just after the test.
            Ok(()) => fs::rename(own, partial)?,
            Err(error) if error.kind() == NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let mut copy = File::create_new(own)?;
    file.rewind()?;
    io::copy(&mut file, &mut copy)?;
    copy.sync_all()
}

/// Returns whether `path` is a regular file with the bytes of `file`.
fn has_content(file: &File, path: &Path) -> io::Result<bool> {
    let (bytes, meta) = (file.metadata()?.len(), fs::symlink_metadata(path)?);
    if !meta.is_file() || meta.len() != bytes {
        return Ok(false);
    }
    let other = File::open(path)?;
    for start in (0..bytes).step_by(PIECE_BYTES) {
        let read = |from: &File| {
            let mut piece = vec![0; (bytes - start).min(PIECE_BYTES as u64) as usize];
            from.read_exact_at(&mut piece, start).map(|()| piece)
        };
        if read(file)? != read(&other)? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_with_other_bytes_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let [partial, path] = [".a.partial", "a"].map(|name| folder.path().join(name));
        let content = |end: &str| "-".repeat(PIECE_BYTES) + end;
        for (end, stays) in [("new", true), ("old", false), ("newer", false)] {
            fs::write(&path, content(end)).unwrap();
            fs::write(&partial, content("new")).unwrap();
            let reader = File::open(&path).unwrap();
            publish(&File::open(&partial).unwrap(), &partial, &path).unwrap();
            assert_eq!(
                is_same_file(reader.metadata(), path.symlink_metadata()).unwrap(),
                stays,
                "{end}"
            );
            assert!(fs::read_to_string(&path).unwrap() == content("new"));
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn a_download_never_publishes_the_partial_file_of_a_later_one() {
        let folder = tempfile::tempdir().unwrap();
        let [partial, path] = [".a.partial", "a"].map(|name| folder.path().join(name));
        fs::write(&partial, "whole").unwrap();
        let file = File::open(&partial).unwrap();
        let finish = |files_left: usize| {
            publish(&file, &partial, &path).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "whole");
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), files_left);
        };
        finish(1);
        // A second download had the same file open.
        finish(1);
        fs::write(&partial, "wh").unwrap();
        finish(2);
        fs::remove_file(&path).unwrap();
        finish(2);
        assert_eq!(fs::read_to_string(&partial).unwrap(), "wh");
    }
}
