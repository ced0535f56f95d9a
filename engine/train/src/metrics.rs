//! Logs in JSON lines whose objects belong to an optimizer step, such as `metrics.jsonl`.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::{EngineError, Result};

/// Name of the log with one line for each optimizer step.
pub(super) const METRICS: &str = "metrics.jsonl";

/// The key that all lines have.
#[derive(Deserialize)]
struct Line {
    step: u64,
}

/// Open log file, positioned at its end.
pub(super) struct StepLog {
    path: PathBuf,
    file: File,
}

impl StepLog {
    /// Opens the log and keeps only the lines of the first `steps` steps. A resumed run
    /// repeats the steps after its checkpoint.
    pub(super) fn open(path: &Path, steps: u64) -> Result<Self> {
        let path = path.to_owned();
        let io = |e| EngineError::io(&path, e);
        let options =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).clone();
        let mut file = options.open(&path).map_err(io)?;
        let mut end = 0;
        let mut reader = BufReader::new(&file);
        let mut line = Vec::new();
        loop {
            line.clear();
            let bytes = reader.read_until(b'\n', &mut line).map_err(io)?;
            let kept = line.ends_with(b"\n")
                && serde_json::from_slice::<Line>(&line).is_ok_and(|m| m.step <= steps);
            if !kept {
                break;
            }
            end += bytes as u64;
        }
        file.set_len(end).and_then(|()| file.seek(SeekFrom::End(0))).map_err(io)?;
        Ok(Self { path, file })
    }

    /// Writes a copy of the log.
    pub(super) fn copy_to(&self, copy: &Path) -> Result<()> {
        std::fs::copy(&self.path, copy).map(drop).map_err(|e| EngineError::io(copy, e))
    }

    /// Replaces all lines by those of a copy, if it exists.
    pub(super) fn restore(&mut self, copy: &Path) -> Result<()> {
        let mut lines = match File::open(copy) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            opened => opened.map_err(|e| EngineError::io(copy, e))?,
        };
        let file = &mut self.file;
        let emptied = file.set_len(0).and_then(|()| file.rewind());
        let copied = emptied.and_then(|()| std::io::copy(&mut lines, file));
        copied.map(drop).map_err(|e| EngineError::io(&self.path, e))
    }

    /// Appends one line.
    pub(super) fn append(&mut self, line: &impl Serialize) -> Result<()> {
        let line = serde_json::to_vec(line).map_err(std::io::Error::other);
        line.and_then(|mut line| {
            line.push(b'\n');
            self.file.write_all(&line)
        })
        .map_err(|e| EngineError::io(&self.path, e))
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::StepMetrics;

    use super::*;

    #[test]
    fn a_resumed_run_keeps_the_lines_before_its_checkpoint() {
        let out = tempfile::tempdir().unwrap();
        let metrics = |step| StepMetrics {
            step,
            loss: 1.5,
            grad_norm: 1.0,
            learning_rate: 1e-3,
            supervised_tokens: 4,
            tokens_per_second: 1e3,
            epoch: 0.5,
            extra: Default::default(),
        };
        let mut log = StepLog::open(&out.path().join(METRICS), 0).unwrap();
        for step in 1..=5 {
            log.append(&metrics(step)).unwrap();
        }
        // A crash in the middle of a line.
        log.file.write_all(b"{\"step\":6,\"lo").unwrap();
        let mut log = StepLog::open(&out.path().join(METRICS), 3).unwrap();
        log.append(&StepMetrics { loss: 2.0, ..metrics(4) }).unwrap();
        let text = std::fs::read_to_string(out.path().join(METRICS)).unwrap();
        let read: Vec<StepMetrics> =
            text.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
        assert_eq!(read.iter().map(|m| m.step).collect::<Vec<_>>(), [1, 2, 3, 4]);
        assert_eq!(read[3].loss, 2.0);

        drop(StepLog::open(&out.path().join(METRICS), 0).unwrap());
        assert_eq!(std::fs::read(out.path().join(METRICS)).unwrap(), b"");
    }
}
