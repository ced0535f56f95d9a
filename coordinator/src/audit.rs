//! Audit log of a fleet: who did what, one JSON line each.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use fleetune_shared::reward_permissions::without_commands;
use fleetune_shared::secret::with_bare_urls;
use parking_lot::Mutex;
use serde::Serialize;

use crate::missing::found;

/// Size at which a new file begins. The previous file is kept as `audit.jsonl.1`.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Maximum length of a subject or an error. Both can quote a request.
const TEXT_BYTES_MAX: usize = 2000;

/// File with one line for every change and every refused request.
#[derive(Debug)]
pub(crate) struct AuditLog {
    path: PathBuf,
    file: Mutex<File>,
    lines_written: AtomicU64,
}

/// Change or refused request.
#[derive(Serialize)]
pub(crate) struct AuditLine {
    pub(crate) at_ms: u64,
    pub(crate) who: String,
    pub(crate) action: &'static str,
    pub(crate) subject: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) from: Option<IpAddr>,
}

impl AuditLog {
    pub(crate) fn open(folder: &Path) -> io::Result<Self> {
        let path = folder.join("audit.jsonl");
        Ok(Self { file: Mutex::new(append_to(&path)?), path, lines_written: AtomicU64::new(0) })
    }

    /// Writes one line, with the number of the caller's refusals that were left out before it. An
    /// error is logged, and does not stop the request.
    pub(crate) fn record(&self, mut line: AuditLine, omitted: u64) {
        // An error is for the sender of a request, and may quote its recipe.
        line.error = line.error.map(|error| with_bare_urls(&without_commands(&error)));
        for text in std::iter::once(&mut line.subject).chain(&mut line.error) {
            if let Some((end, _)) = text.char_indices().find(|(at, _)| *at >= TEXT_BYTES_MAX) {
                text.replace_range(end.., "…");
            }
        }
        let line = serde_json::to_value(line).map(|mut line| {
            if omitted > 0 {
                line["omitted"] = omitted.into();
            }
            format!("{line}\n")
        });
        let written = line.map_err(io::Error::other).and_then(|line| self.write(&line));
        if let Err(error) = written {
            tracing::error!(%error, path = %self.path.display(), "cannot write the audit log");
        }
    }

    fn write(&self, line: &str) -> io::Result<()> {
        let mut file = self.file.lock();
        if file.metadata()?.len() > FILE_BYTES_MAX {
            fs::rename(&self.path, self.previous_path())?;
            *file = append_to(&self.path)?;
        }
        file.write_all(line.as_bytes())?;
        self.lines_written.fetch_add(1, Ordering::Release);
        Ok(())
    }

    fn previous_path(&self) -> PathBuf {
        self.path.with_extension("jsonl.1")
    }

    /// Returns the number of lines that this process has written.
    pub(crate) fn lines_written(&self) -> u64 {
        self.lines_written.load(Ordering::Acquire)
    }

    /// Returns the files that have lines, each with the time of its first.
    pub(crate) fn files(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut files = Vec::new();
        // In this order, a rotation between the two hides no file.
        for path in [self.path.clone(), self.previous_path()] {
            files.extend(began_ms(&path)?.map(|began_ms| (began_ms, path)));
        }
        Ok(files)
    }

    /// Calls `change` with the path of the file that began at `began_ms`, while no line is written.
    /// Returns `None` if there is no such file.
    pub(crate) fn edit<T>(
        &self,
        began_ms: u64,
        change: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        let mut file = self.file.lock();
        let found = self.files()?.into_iter().find(|(began, _)| *began == began_ms);
        let outcome = found.map(|(_, path)| change(&path)).transpose();
        *file = append_to(&self.path)?;
        outcome
    }
}

/// Returns the time of the first readable line of a file.
fn began_ms(path: &Path) -> io::Result<Option<u64>> {
    let Some(file) = found(File::open(path))? else { return Ok(None) };
    for line in BufReader::new(file).split(b'\n') {
        let line = serde_json::from_slice::<serde_json::Value>(&line?);
        if let Some(at_ms) = line.ok().and_then(|line| line["at_ms"].as_u64()) {
            return Ok(Some(at_ms));
        }
    }
    Ok(None)
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}
