//! Copies of the files that an output replaces. [`super::overwrite`] decides when one is made.
//!
//! They are copied before the command writes, and not moved. So a command that fails or is killed
//! loses nothing either.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use fleetune_shared::ByteSize;

use crate::Failure;
use crate::fleet::bytes_in;
use crate::output::{Mode, Output, sanitize_line};

/// Folder with a numbered folder for each earlier result. It is hidden, so that `OUT/*` and lists of
/// adapters stay the same.
pub(super) const EARLIER: &str = ".earlier";
/// Size from which a file is linked in place of copied. Commands replace such files by renaming,
/// or [`unshare`] them first.
pub(super) const LINKED_BYTES_MIN: u64 = 1 << 20;
/// Size of [`EARLIER`] from which a quiet command reports it too.
const REPORTED_BYTES_MIN: u64 = 1 << 30;

/// Copy of some files of a folder.
pub(super) struct Earlier<'a> {
    folder: &'a Path,
    copy: PathBuf,
    /// Whether this command has made it.
    is_new: bool,
}

impl<'a> Earlier<'a> {
    /// Copies the files `names` of `folder`, unless the last copy has those for which `counts` holds.
    pub(super) fn copy(
        folder: &'a Path,
        names: &BTreeSet<PathBuf>,
        counts: impl Fn(&Path) -> bool,
    ) -> Result<Option<Self>, Failure> {
        if names.is_empty() {
            return Ok(None);
        }
        let parent = folder.join(EARLIER);
        let (copy, is_new) = copy_aside(folder, names, counts, &parent).map_err(|error| {
            Failure::io(&parent, &error)
                .hint("--overwrite replaces the earlier result without a copy")
        })?;
        Ok(Some(Self { folder, copy, is_new }))
    }

    /// Removes a new copy if the files `names` are as before, and else reports it.
    pub(super) fn settle<'n>(&self, names: impl Iterator<Item = &'n PathBuf>, output: &Output) {
        if !has_same(&self.copy, self.folder, names) {
            self.report(output);
        } else if self.is_new {
            // The second fails if there are other results.
            let parent = self.folder.join(EARLIER);
            let _ = fs::remove_dir_all(&self.copy).and_then(|()| fs::remove_dir(parent));
        }
    }

    pub(super) fn report(&self, output: &Output) {
        let bytes = ByteSize(bytes_in(&self.folder.join(EARLIER)));
        let output = if bytes.0 < REPORTED_BYTES_MIN { *output } else { Output::new(Mode::Table) };
        output.note(&sanitize_line(&format!(
            "the earlier result is kept in {} ({EARLIER} has {bytes}); --overwrite keeps no such copy",
            self.copy.display()
        )));
    }
}

/// Gives a file with several hard links a content of its own, so that a write changes no other name.
pub(super) fn unshare(file: &Path) -> Result<(), Failure> {
    let unshare = || -> io::Result<()> {
        if !file.is_file() || file.metadata()?.nlink() == 1 {
            return Ok(());
        }
        let file = file.canonicalize()?;
        let own = tempfile::NamedTempFile::new_in(file.parent().unwrap_or(&file))?;
        fs::copy(&file, &own)?;
        own.persist(&file)?;
        Ok(())
    };
    unshare().map_err(|error| Failure::io(file, &error))
}

/// Returns a numbered folder in `parent` with these files of `folder`, and whether it is new. After
/// an interrupted command, the last one has them already.
fn copy_aside(
    folder: &Path,
    names: &BTreeSet<PathBuf>,
    counts: impl Fn(&Path) -> bool,
    parent: &Path,
) -> io::Result<(PathBuf, bool)> {
    fs::create_dir_all(parent)?;
    let mut number = 0;
    for entry in fs::read_dir(parent)? {
        number =
            number.max(entry?.file_name().to_string_lossy().parse::<u32>().map_or(0, u64::from));
    }
    let last = parent.join(number.to_string());
    let result = || names.iter().filter(|name| counts(name));
    if result().next().is_some() && has_same(&last, folder, result()) {
        return Ok((last, false));
    }
    // It gets its number when it is complete.
    let copy = tempfile::Builder::new().prefix("partial-").tempdir_in(parent)?;
    for name in names {
        let (from, to) = (folder.join(name).canonicalize()?, copy.path().join(name));
        fs::create_dir_all(to.parent().unwrap_or(copy.path()))?;
        let is_log = name.extension().is_some_and(|it| it == "jsonl");
        if is_log || from.metadata()?.len() < LINKED_BYTES_MIN || fs::hard_link(&from, &to).is_err()
        {
            fs::copy(&from, &to)?;
        }
    }
    loop {
        number += 1;
        let numbered = parent.join(number.to_string());
        match fs::rename(&copy, &numbered) {
            // Another command writes a file beside this one.
            Err(_) if numbered.exists() => {}
            renamed => return renamed.map(|()| (numbered, true)),
        }
    }
}

/// Returns whether two folders are known to have these files with the same contents.
fn has_same<'a>(a: &Path, b: &Path, mut names: impl Iterator<Item = &'a PathBuf>) -> bool {
    names.all(|name| is_same(&a.join(name), &b.join(name)).is_ok_and(|same| same))
}

/// Compares two files, up to their first difference.
fn is_same(a: &Path, b: &Path) -> io::Result<bool> {
    let (of_a, of_b) = (a.metadata()?, b.metadata()?);
    if of_a.len() != of_b.len() || (of_a.dev(), of_a.ino()) == (of_b.dev(), of_b.ino()) {
        return Ok(of_a.len() == of_b.len());
    }
    let mut other = vec![0; 1 << 16];
    let (mut a, mut b) = (BufReader::with_capacity(other.len(), File::open(a)?), File::open(b)?);
    loop {
        let part = a.fill_buf()?;
        let other = &mut other[..part.len()];
        b.read_exact(other)?;
        if part.is_empty() || part != other {
            return Ok(part.is_empty());
        }
        a.consume(other.len());
    }
}
