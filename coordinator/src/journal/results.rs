//! Result files, from which finished jobs are found if the database is lost.

use std::collections::HashSet;
use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;

use fleetune_blobs::AtomicFile;
use fleetune_scheduler::state::Job;
use fleetune_scheduler::state::workers::is_worker_id;
use fleetune_shared::JobId;

use super::{Journal, RESULT};

impl Journal {
    /// Writes a finished job as JSON. From this file, its result can be found if the database is
    /// lost. Writers take turns, and each asks for the `record` in its turn, so the latest one stays.
    pub(crate) fn write_result(&self, job: JobId, record: impl FnOnce() -> Option<Vec<u8>>) {
        let _turn = self.result_writer.lock();
        let Some(record) = record() else { return };
        let written = fs::create_dir_all(&self.folder)
            .and_then(|()| AtomicFile::new(&self.result_path(job)).write(record));
        if let Err(error) = written {
            tracing::warn!(%job, %error, "the job's result is not recorded");
        }
    }

    /// Returns the jobs that have a result file.
    pub(crate) fn jobs_with_result(&self) -> HashSet<JobId> {
        let is_whole = |entry: &DirEntry| entry.metadata().is_ok_and(|metadata| metadata.len() > 0);
        let results = self.files().filter(|(_, rest, entry)| rest == RESULT && is_whole(entry));
        results.map(|(job, ..)| job).collect()
    }

    /// Returns the jobs from all readable result files, and the highest number of any job with a
    /// file.
    pub(crate) fn results(&self) -> (Vec<Job>, JobId) {
        let (mut jobs, mut highest) = (Vec::new(), JobId(0));
        for (job, rest, entry) in self.files().filter(|(job, ..)| !is_worker_id(*job)) {
            highest = highest.max(job);
            if rest == RESULT {
                let read = fs::read(entry.path()).map_err(|error| error.to_string());
                match read.and_then(|b| serde_json::from_slice(&b).map_err(|e| e.to_string())) {
                    Ok(job) => jobs.push(job),
                    Err(error) => {
                        tracing::warn!(%job, error, "the record of its result is unreadable");
                    }
                }
            }
        }
        (jobs, highest)
    }

    /// Moves the files of jobs that are not `known` to `folder`.
    pub(crate) fn archive_orphans(
        &self,
        known: impl Fn(JobId) -> bool,
        folder: &Path,
    ) -> io::Result<()> {
        let unknown: Vec<_> = self.files().filter(|(job, ..)| !known(*job)).collect();
        fs::create_dir_all(folder)?;
        unknown
            .iter()
            .try_for_each(|(.., file)| fs::rename(file.path(), folder.join(file.file_name())))
    }
}
