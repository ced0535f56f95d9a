//! The file of `--answers`. It is begun before the work, and replaces an earlier one only when complete.

use std::fs::{self, Permissions};
use std::io::{self, BufRead, BufWriter, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::NamedTempFile;

use super::results::Measured;
use crate::Failure;
use crate::commands::options::overwrite::{FileOutput, OverwriteArgs};
use crate::output::Output;
use crate::recipe::cache_folder;

/// Number of files in the cache folder, and the size of those before the newest.
const CACHED_FILES: usize = 20;
const CACHED_BYTES: u64 = 256 << 20;

pub(super) struct AnswersFile {
    path: PathBuf,
    partial: NamedTempFile,
    /// `None` for a new file in the cache folder.
    target: Option<(FileOutput, Output)>,
}

impl AnswersFile {
    /// Begins the file at `path`, for an evaluation that reads `inputs`.
    pub(super) fn begin(
        path: &Path,
        overwrite: OverwriteArgs,
        inputs: Vec<&Path>,
        output: Output,
    ) -> Result<Self, Failure> {
        let existing = fs::canonicalize(path).ok();
        if existing.as_ref().is_some_and(|found| !found.is_file()) {
            let message = format!("--answers is {}, expected a regular file", path.display());
            return Err(Failure::usage(&message));
        }
        let target = Some((overwrite.file("--answers", path, inputs)?, output));
        let path = existing.unwrap_or_else(|| path.to_owned());
        // The user's umask applies, as for any new file.
        let partial = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o666))
            .tempfile_in(path.parent().unwrap_or(&path));
        Ok(Self { partial: partial.map_err(|error| Failure::io(&path, &error))?, path, target })
    }

    /// Adds the JSON lines of one model, each with its name and any `quantization` of its base.
    pub(super) fn add(
        &mut self,
        model: &Measured,
        quantization: Option<&str>,
    ) -> Result<(), Failure> {
        let storage = quantization.map(|it| format!(",\"quantization\":{}", Value::from(it)));
        let storage = storage.unwrap_or_default();
        let (name, mut file) = (Value::from(&*model.adapter), BufWriter::new(&mut self.partial));
        let written = model.lines().and_then(|lines| {
            for line in lines.lines() {
                let line = line?;
                let fields = line.strip_suffix('}').unwrap_or(&line);
                writeln!(file, "{fields},\"adapter\":{name}{storage}}}")?;
            }
            file.flush()
        });
        written.map_err(|error| Failure::io(&self.path, &error))
    }

    /// Adds JSON lines as they are.
    pub(super) fn copy(&mut self, mut lines: &fs::File) -> Result<(), Failure> {
        let copied = io::copy(&mut lines, &mut self.partial);
        copied.map(drop).map_err(|error| Failure::io(&self.path, &error))
    }

    /// Completes the file, and returns its path.
    pub(super) fn keep(self) -> Result<PathBuf, Failure> {
        let Self { path, partial, target } = self;
        let write = || partial.persist(&path).map_err(|it| Failure::io(&path, &it.error));
        match target {
            Some((target, output)) => target.write_by_rename(&output, write)?,
            None => write()?,
        };
        Ok(path)
    }

    /// Begins a file in the cache folder that only this user reads, and removes the oldest there.
    pub(super) fn begin_in_cache() -> Result<Self, Failure> {
        let folder = cache_folder("answers")?;
        let partial = prune(&folder).and_then(|()| NamedTempFile::new_in(&folder));
        let partial = partial.map_err(|error| Failure::io(&folder, &error))?;
        let time = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S");
        let path = folder.join(format!("{time}-{}.jsonl", std::process::id()));
        Ok(Self { path, partial, target: None })
    }
}

fn prune(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    // Another evaluation may remove the same files.
    let describe = |entry: fs::DirEntry| {
        let about = entry.metadata().ok().filter(fs::Metadata::is_file)?;
        Some((about.modified().ok()?, about.len(), entry.path()))
    };
    let mut files = Vec::from_iter(fs::read_dir(folder)?.flatten().filter_map(describe));
    files.sort_unstable();
    let mut total = 0;
    for ((_, bytes, path), count) in files.into_iter().rev().zip(1..) {
        total += bytes;
        if (count >= CACHED_FILES || total > CACHED_BYTES)
            && let Err(error) = fs::remove_file(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_keeps_the_newest_files_within_its_size() {
        let folder = tempfile::tempdir().unwrap();
        let oldest_after = |names: std::ops::Range<u32>, bytes| {
            for name in names {
                let file = fs::File::create(folder.path().join(name.to_string())).unwrap();
                file.set_len(bytes).unwrap();
            }
            prune(folder.path()).unwrap();
            fs::read_dir(folder.path()).unwrap().map(|it| it.unwrap().file_name()).min().unwrap()
        };
        assert_eq!(oldest_after(10..40, 1), "21");
        assert_eq!(oldest_after(40..42, CACHED_BYTES), "41");
    }
}
