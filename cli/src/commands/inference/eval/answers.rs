//! The file of `--answers`. It is begun before the work, and replaces an earlier one only when complete.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::NamedTempFile;

use crate::Failure;

pub(super) struct AnswersFile {
    path: PathBuf,
    partial: NamedTempFile,
}

impl AnswersFile {
    /// Begins the file at `path`, which must not be that of the `rows`.
    pub(super) fn begin(path: &Path, rows: &Path) -> Result<Self, Failure> {
        let existing = fs::canonicalize(path).ok();
        if let Some(found) = &existing
            && (!found.is_file() || fs::canonicalize(rows).is_ok_and(|rows| rows == *found))
        {
            let path = path.display();
            let message = format!("--answers is {path}, expected a regular file other than --data");
            return Err(Failure::usage(&message));
        }
        let path = existing.unwrap_or_else(|| path.to_owned());
        // The user's umask applies, as for any new file.
        let partial = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o666))
            .tempfile_in(path.parent().unwrap_or(&path));
        Ok(Self { partial: partial.map_err(|error| Failure::io(&path, &error))?, path })
    }

    /// Adds the answers of one adapter.
    pub(super) fn add(&mut self, adapter: &str, answers: Vec<Value>) -> Result<(), Failure> {
        answers.into_iter().try_for_each(|mut answer| {
            answer["adapter"] = adapter.into();
            self.write(format!("{answer}\n").as_bytes())
        })
    }

    pub(super) fn write(&mut self, lines: &[u8]) -> Result<(), Failure> {
        self.partial.write_all(lines).map_err(|error| Failure::io(&self.path, &error))
    }

    pub(super) fn keep(self) -> Result<(), Failure> {
        self.partial.persist(&self.path).map(drop).map_err(|it| Failure::io(&self.path, &it.error))
    }
}
