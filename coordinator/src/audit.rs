//! Audit log of a fleet that is reachable from other machines: who did what, one JSON line each.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::Serialize;

/// Size at which a new file begins. The previous file is kept as `audit.jsonl.1`.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Maximum length of a subject or an error. Both can quote a request.
const TEXT_BYTES_MAX: usize = 2000;

/// File with one line for every change and every refused request.
#[derive(Debug)]
pub(crate) struct AuditLog {
    path: PathBuf,
    file: Mutex<File>,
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
        Ok(Self { file: Mutex::new(append_to(&path)?), path })
    }

    /// Writes one line, with the number of the caller's refusals that were left out before it. An
    /// error is logged, and does not stop the request.
    pub(crate) fn record(&self, mut line: AuditLine, omitted: u64) {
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
            fs::rename(&self.path, self.path.with_extension("jsonl.1"))?;
            *file = append_to(&self.path)?;
        }
        file.write_all(line.as_bytes())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}
