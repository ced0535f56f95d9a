//! Latest sample answers of a job, in a file that each generation replaces.

use std::fs;
use std::io::{self, ErrorKind};

use fleetune_blobs::AtomicFile;
use fleetune_shared::{JobId, Samples};

use super::Journal;
use crate::copies::JobFile;

impl Journal {
    /// Replaces the samples of a job.
    pub(crate) fn write_samples(&self, job: JobId, samples: &Samples) {
        self.write(job, JobFile::Samples, |log_file| {
            fs::create_dir_all(&self.folder)?;
            AtomicFile::new(&self.path(job, JobFile::Samples))
                .write(serde_json::to_vec(samples)?)?;
            log_file.changed();
            Ok(())
        });
    }

    /// Returns the latest samples of a job. A file that a power failure has damaged is logged and
    /// skipped like a damaged line, so that the rest of the job can be shown.
    pub(crate) fn samples(&self, job: JobId) -> Option<Samples> {
        let read = fs::read(self.path(job, JobFile::Samples));
        match read.and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::other)) {
            Ok(samples) => Some(samples),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%job, %error, "the job's sample answers are unreadable");
                None
            }
        }
    }
}
