//! The file of `--out`, which appears only when it is complete.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use fleetune_shared::FileName;

use super::table;
use crate::Failure;
use crate::commands::options::overwrite::{FileOutput, NO_INPUTS, OverwriteArgs, is_stream};
use crate::output::Output;

/// Output file, and a hidden folder beside it that only this command uses.
pub(super) struct OutFile {
    path: PathBuf,
    target: FileOutput,
    /// Delimiter of a table; `None` for JSON Lines.
    delimiter: Option<u8>,
    /// Holds the parts and the checkpoints.
    pub(super) work: PathBuf,
    _lock: File,
}

impl OutFile {
    /// Checks that `named` can be written, and locks its folder for work.
    pub(super) fn open(named: &Path, overwrite: OverwriteArgs) -> Result<Self, Failure> {
        let refuse = |why: &str| Failure::usage(&format!("--out {}: {why}", named.display()));
        let io = |error| Failure::io(named, &error);
        let is_file = named.is_file() && !is_stream(named);
        // A link stays one.
        let path = if is_file && named.is_symlink() {
            named.canonicalize().map_err(io)?
        } else {
            named.to_owned()
        };
        let is_new = !named.exists() && !named.to_string_lossy().ends_with('/');
        let is_usable = (is_file || is_new) && named != Path::new("-");
        let Some(name) = path.file_name().filter(|_| is_usable) else {
            return Err(refuse("expected a regular file, such as answers.jsonl"));
        };
        let kind = path.extension().unwrap_or_default().to_ascii_lowercase();
        if ["parquet", "arrow", "xlsx", "gz", "zst"].iter().any(|it| kind == *it) {
            return Err(refuse(
                "rows are written as JSON Lines or CSV; end the name with .jsonl, .csv or .tsv",
            ));
        }
        let delimiter = match kind.to_str() {
            Some("csv") => Some(b','),
            Some("tsv") => Some(b'\t'),
            _ => None,
        };
        let target = overwrite.file("--out", named, NO_INPUTS)?;
        let work = path.with_file_name(format!(".{}.partial", name.display()));
        let lock = fs::create_dir_all(&work).and_then(|()| File::open(&work)).map_err(io)?;
        // Some network file systems have no locks.
        if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(refuse("another command is writing it"));
        }
        Ok(Self { path, target, delimiter, work, _lock: lock })
    }

    /// Joins the parts in `folder` into the file.
    pub(super) fn write(&self, folder: &Path, output: &Output) -> Result<(), Failure> {
        let (whole, io) = (self.work.join("whole"), |error| Failure::io(&self.path, &error));
        let parts = parts_in(folder).map_err(io)?;
        let mut file = File::create(&whole).map_err(io)?;
        if let Some(delimiter) = self.delimiter {
            let changes = table::write(&parts, delimiter, &mut file).map_err(io)?;
            changes.warning(&self.path).iter().for_each(|warning| output.notice(warning));
        } else {
            for part in &parts {
                File::open(part).and_then(|mut part| io::copy(&mut part, &mut file)).map_err(io)?;
            }
        }
        file.sync_all().map_err(io)?;
        self.target.write_by_rename(output, || fs::rename(&whole, &self.path).map_err(io))
    }

    /// Removes the folder for work.
    pub(super) fn discard_work(self) -> Result<(), Failure> {
        fs::remove_dir_all(&self.work).map_err(|error| Failure::io(&self.work, &error))
    }
}

impl Drop for OutFile {
    fn drop(&mut self) {
        // Only a checkpoint is of use to a later command.
        if matches!(fleetune_train::resume::begun_run(Some(&self.work)), Ok(None)) {
            let _ = fs::remove_dir_all(&self.work);
        }
    }
}

/// Returns the files with rows in their order.
fn parts_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut parts = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = FileName::try_from(entry?.file_name().to_string_lossy().into_owned());
        parts.extend(name.into_iter().filter(FileName::is_rows));
    }
    parts.sort();
    Ok(parts.iter().map(|part| folder.join(part.as_str())).collect())
}
