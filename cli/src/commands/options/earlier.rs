//! The rule for a command that writes where a result is: the earlier one is kept aside.
//!
//! It is copied before the command writes, and not moved, because it may be an input too. So a
//! command that fails or is killed loses nothing either.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Args;

use crate::Failure;
use crate::fleet::{PulledFolder, result_files};
use crate::output::{Output, sanitize_line};

/// Folder with a numbered folder for each earlier result. It is hidden, so that `OUT/*` and lists of
/// adapters stay the same.
const EARLIER: &str = ".earlier";
/// Size from which a file is linked in place of copied. Commands replace such files by renaming,
/// except for logs.
const LINKED_BYTES_MIN: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct EarlierArgs {
    /// Replace an earlier result without keeping it in .earlier
    #[arg(long, aliases = ["force", "overwrite-output-dir", "overwrite_output_dir"])]
    pub(crate) overwrite: bool,
}

impl EarlierArgs {
    /// Calls `write`, and keeps the result in the folder `out` if that changes it.
    pub(crate) fn write_folder<T, E: Into<Failure>>(
        self,
        out: &Path,
        output: &Output,
        write: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, Failure> {
        self.keeping(out, || result_files(out), output, || write().map_err(Into::into))
    }

    /// Calls `write`, and keeps the file `out` if that changes it.
    pub(crate) fn write_file<T, E: Into<Failure>>(
        self,
        out: &Path,
        output: &Output,
        write: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, Failure> {
        // A link such as /dev/stdout and an empty file of mktemp are no results.
        let is_result = out.symlink_metadata().is_ok_and(|it| it.is_file() && it.len() > 0);
        let names =
            || Ok(out.file_name().filter(|_| is_result).map(PathBuf::from).into_iter().collect());
        self.keeping(out.parent().unwrap_or(out), names, output, || write().map_err(Into::into))
    }

    fn keeping<T>(
        self,
        folder: &Path,
        list: impl Fn() -> Result<BTreeSet<PathBuf>, Failure>,
        output: &Output,
        write: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let names = if self.overwrite { BTreeSet::new() } else { list()? };
        if names.is_empty() {
            return write();
        }
        let parent = folder.join(EARLIER);
        let copy = copy_aside(folder, &names, &parent).map_err(|error| {
            Failure::io(&parent, &error)
                .hint("--overwrite replaces the earlier result without a copy")
        })?;
        let written = write();
        let is_kept = |name: &PathBuf| {
            let describes_run = PulledFolder::RUN_FILES.iter().any(|it| name == Path::new(it));
            (describes_run && written.is_ok())
                || is_same(&copy.join(name), &folder.join(name)).is_ok_and(|same| same)
        };
        // A copy that cannot be compared stays.
        if list().is_ok_and(|now| now.union(&names).all(is_kept))
            && fs::remove_dir_all(&copy).is_ok()
        {
            // This fails if it has other results.
            let _ = fs::remove_dir(&parent);
        } else {
            output.note(&sanitize_line(&format!(
                "the earlier result is kept in {}; --overwrite keeps none",
                copy.display()
            )));
        }
        written
    }
}

/// Copies files of `folder` to a folder with the next number in `parent`, and returns that.
fn copy_aside(folder: &Path, names: &BTreeSet<PathBuf>, parent: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(parent)?;
    let mut number = 0;
    for entry in fs::read_dir(parent)? {
        number =
            number.max(entry?.file_name().to_string_lossy().parse::<u32>().map_or(0, u64::from));
    }
    let copy = loop {
        number += 1;
        let copy = parent.join(number.to_string());
        match fs::create_dir(&copy) {
            // Another command writes a file beside this one.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => break created.map(|()| copy)?,
        }
    };
    let add = |name: &PathBuf| {
        let (from, to) = (folder.join(name).canonicalize()?, copy.join(name));
        fs::create_dir_all(to.parent().unwrap_or(&copy))?;
        let is_log = name.extension().is_some_and(|it| it == "jsonl");
        if is_log || from.metadata()?.len() < LINKED_BYTES_MIN || fs::hard_link(&from, &to).is_err()
        {
            fs::copy(&from, &to)?;
        }
        Ok::<_, io::Error>(())
    };
    names.iter().try_for_each(add).inspect_err(|_| drop(fs::remove_dir_all(&copy)))?;
    Ok(copy)
}

/// Returns whether two files have the same content.
fn is_same(a: &Path, b: &Path) -> io::Result<bool> {
    let (of_a, of_b) = (a.metadata()?, b.metadata()?);
    if of_a.len() != of_b.len() || (of_a.dev(), of_a.ino()) == (of_b.dev(), of_b.ino()) {
        return Ok(of_a.len() == of_b.len());
    }
    let hash = |path| {
        Ok::<_, io::Error>(blake3::Hasher::new().update_reader(File::open(path)?)?.finalize())
    };
    Ok(hash(a)? == hash(b)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Mode;

    #[test]
    fn a_result_is_kept_if_a_command_changes_it_or_fails_halfway() {
        let folder = tempfile::tempdir().unwrap();
        let (out, output) = (folder.path(), Output::new(Mode::Quiet));
        let content = |byte| vec![byte; LINKED_BYTES_MIN as usize];
        let run = |overwrite, log: u8, weights: Option<u8>| {
            let written = EarlierArgs { overwrite }.write_folder(out, &output, || {
                fs::write(out.join("metrics.jsonl"), content(log)).unwrap();
                fs::write(out.join("new"), content(weights.ok_or(Failure::PipeClosed)?)).unwrap();
                fs::rename(out.join("new"), out.join("model.safetensors")).unwrap();
                Ok::<_, Failure>(())
            });
            assert_eq!(written.is_ok(), weights.is_some());
            fs::read_dir(out.join(EARLIER)).map(Iterator::count).ok()
        };
        let kept = |name| fs::read(out.join(EARLIER).join(name)).unwrap()[0];
        assert_eq!([run(false, 1, Some(1)), run(false, 2, Some(1))], [None, None]);
        assert_eq!([run(false, 3, Some(3)), run(true, 4, Some(4))], [Some(1), Some(1)]);
        assert_eq!([kept("1/model.safetensors"), kept("1/metrics.jsonl")], [1, 2]);
        assert_eq!((run(false, 5, None), kept("2/metrics.jsonl")), (Some(2), 4));
    }
}
