//! The rule for a command that writes where a result is: the earlier one is kept aside.
//!
//! It is copied before the command writes, and not moved, because it may be an input too. So a
//! command that fails or is killed loses nothing either.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_shared::ByteSize;

use crate::Failure;
use crate::fleet::{PulledFolder, bytes_in, result_files};
use crate::output::{Mode, Output, sanitize_line};

/// Folder with a numbered folder for each earlier result. It is hidden, so that `OUT/*` and lists of
/// adapters stay the same.
const EARLIER: &str = ".earlier";
/// Size from which a file is linked in place of copied. Commands replace such files by renaming,
/// except for logs.
const LINKED_BYTES_MIN: u64 = 1 << 20;
/// Size of [`EARLIER`] from which a quiet command reports it too.
const REPORTED_BYTES_MIN: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct EarlierArgs {
    /// Replace an earlier result without keeping it in .earlier
    ///
    /// Without this flag, a command that changes a result keeps the earlier one in `.earlier/1`,
    /// `.earlier/2` and so on, and says so. It keeps nothing if the new result is equal. Only you
    /// remove these folders, so give this flag in a script that writes large models in a loop. The
    /// note gives the size of `.earlier`, and from 1 GiB on it is printed with `--output quiet`
    /// too.
    ///
    /// `train`, `merge`, `merge-models`, `adapters combine` and `adapters pull` keep the weights,
    /// configuration, tokenizer, model card, metrics and report in `.earlier` within --out.
    /// `export`, `import` and `generate` keep their file in `.earlier` beside it.
    ///
    /// The copy is made before the command writes, so --out may be an input too, and a killed
    /// command loses nothing. A folder `.earlier/partial-…` is an interrupted copy, which you can
    /// remove.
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
        let (copy, is_new) = copy_aside(folder, &names, &parent).map_err(|error| {
            Failure::io(&parent, &error)
                .hint("--overwrite replaces the earlier result without a copy")
        })?;
        let written = write();
        let counts = |name: &&PathBuf| written.is_err() || !describes_run(name);
        if !list().is_ok_and(|now| has_same(&copy, folder, now.union(&names).filter(counts))) {
            note_kept(&copy, &parent, output);
        } else if is_new {
            // The second fails if there are other results.
            let _ = fs::remove_dir_all(&copy).and_then(|()| fs::remove_dir(&parent));
        }
        written
    }
}

fn describes_run(name: &Path) -> bool {
    PulledFolder::RUN_FILES.iter().any(|it| name == Path::new(it))
}

fn note_kept(copy: &Path, parent: &Path, output: &Output) {
    let bytes = ByteSize(bytes_in(parent));
    let output = if bytes.0 < REPORTED_BYTES_MIN { *output } else { Output::new(Mode::Table) };
    output.note(&sanitize_line(&format!(
        "the earlier result is kept in {} ({EARLIER} has {bytes}); --overwrite keeps no such copy",
        copy.display()
    )));
}

/// Returns a numbered folder in `parent` with these files of `folder`, and whether it is new. After
/// an interrupted command, the last one has them already.
fn copy_aside(
    folder: &Path,
    names: &BTreeSet<PathBuf>,
    parent: &Path,
) -> io::Result<(PathBuf, bool)> {
    fs::create_dir_all(parent)?;
    let mut number = 0;
    for entry in fs::read_dir(parent)? {
        number =
            number.max(entry?.file_name().to_string_lossy().parse::<u32>().map_or(0, u64::from));
    }
    let last = parent.join(number.to_string());
    let result = || names.iter().filter(|name| !describes_run(name));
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

#[cfg(test)]
mod tests {
    use super::*;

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
        // A run that is interrupted again and again keeps one copy, with the log of its weights.
        assert_eq!([run(false, 6, None), run(false, 7, Some(4))], [Some(2), Some(2)]);
        assert_eq!(run(false, 8, Some(8)), Some(2));
        assert_eq!([kept("2/model.safetensors"), kept("2/metrics.jsonl")], [4, 4]);
    }
}
