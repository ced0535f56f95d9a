//! Log lines, step metrics and the latest sample answers of jobs, in files.
//!
//! The files are not in the replicated log, because a lost line loses no work. Other members copy
//! them in the background. Clients that follow a journal read the files from their own position
//! when they are notified of new lines, so a slow client delays no other.
//!
//! Lines are stored unchanged, including terminal escape sequences. Programs that show them must
//! escape them.

mod evaluated;
mod log_file;
mod progress;
mod results;
mod samples;
mod server_end;
mod stop_end;
mod tail;
mod timeline;
mod workers;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fleetune_blobs::AtomicFile;
use fleetune_scheduler::calibration::step_rates::StepRates;
use fleetune_shared::view::JobView;
use fleetune_shared::{Attempt, ByteSize, JobId, StepMetrics};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::copies::{Changes, CopiedFile, JobFile};
pub(crate) use log_file::Evaluations;
use log_file::JobLogFile;
use progress::Progress;
pub(crate) use tail::Tail;
pub(crate) use timeline::TimelineEntry;

/// A line of a trainer's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogLine {
    pub(crate) attempt: Attempt,
    pub(crate) at_ms: u64,
    pub(crate) text: String,
}

/// A job's two files of lines. The files of all jobs are in one folder: some file systems spread
/// folders over the disk, and creating a folder for each job would take most of the time.
const LOG: JobFile = JobFile::Log;
const METRICS: JobFile = JobFile::Metrics;

/// Suffix of a job's result file.
const RESULT: &str = ".result.json";

/// Maximum size of a job's log.
pub const LOG_BYTES_MAX: u64 = 16 << 20;
/// Maximum size of a line in it.
pub const LINE_BYTES_MAX: usize = 16 << 10;
/// Maximum size of the metrics of all steps of a job.
pub const METRICS_BYTES_MAX: u64 = 64 << 20;

/// Size limits for the journal of one job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) log_bytes: u64,
    pub(crate) line_bytes: usize,
    pub(crate) metrics_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            log_bytes: LOG_BYTES_MAX,
            line_bytes: LINE_BYTES_MAX,
            metrics_bytes: METRICS_BYTES_MAX,
        }
    }
}

/// Maximum number of jobs with open files, because a process can open few files. Beyond that, the
/// files that were opened first are closed. They are opened again for new lines.
const OPEN_FILES_MAX: usize = 64;

/// Maximum number of jobs whose journal is in memory. Beyond that, idle ones are dropped and read
/// from their files again.
const CACHED_FILES_MAX: usize = 1024;

/// Journals of all jobs.
#[derive(Debug)]
pub(crate) struct Journal {
    folder: PathBuf,
    limits: Limits,
    log_files: Mutex<HashMap<JobId, Arc<Mutex<JobLogFile>>>>,
    /// Jobs whose files are open, in the order in which they were opened.
    open: Mutex<VecDeque<JobId>>,
    /// Progress of listed jobs that do not run. A new line removes the entry of its job.
    progress: Mutex<HashMap<JobId, Progress>>,
    /// Held while a result file is written.
    result_writer: Mutex<()>,
    /// `true` if the last line could not be written.
    loses_lines: AtomicBool,
    /// Reports the files that this member writes, except by [`Self::edit`].
    pub(crate) written: Changes,
}

impl Journal {
    pub(crate) fn new(folder: &Path, limits: Limits) -> Self {
        Self {
            folder: folder.to_owned(),
            limits,
            log_files: Mutex::default(),
            open: Mutex::default(),
            progress: Mutex::default(),
            result_writer: Mutex::default(),
            loses_lines: AtomicBool::new(false),
            written: Changes::default(),
        }
    }

    /// Writes a log line. An error is logged and not returned, because training must continue
    /// without its log.
    pub(crate) fn log(&self, job: JobId, line: &LogLine) {
        self.write(job, LOG, |log_file| log_file.log(line, None));
    }

    /// Writes the metrics of a step.
    pub(crate) fn metrics(&self, job: JobId, metrics: &StepMetrics) {
        self.write(job, METRICS, |log_file| log_file.metrics(metrics));
    }

    /// Begins the metrics of a resumed job with those of the job `from` up to `step`. Does nothing
    /// if the job has metrics.
    pub(crate) fn inherit_steps(&self, job: JobId, from: JobId, step: u64) {
        // The lock keeps the job's own steps behind these.
        self.write(job, METRICS, |log_file| {
            if log_file.latest().is_some() {
                return Ok(());
            }
            let steps = self.steps(from);
            steps.iter().take_while(|it| it.step <= step).try_for_each(|it| log_file.metrics(it))
        });
    }

    /// Returns the metrics of the latest step.
    pub(crate) fn latest(&self, job: JobId) -> Option<StepMetrics> {
        self.log_file(job).lock().latest().cloned()
    }

    /// Returns the speeds of the latest steps that this member has received. It reads no file.
    pub(crate) fn step_rates(&self, job: JobId) -> StepRates {
        self.log_file(job).lock().step_rates.clone()
    }

    /// Adds the latest step and the rewards to a job, because the state lacks them.
    pub(crate) fn add_progress(&self, job: &mut JobView) {
        job.latest = self.latest(job.id);
        // Spares other jobs the reading of all steps.
        let has_answers = |step: &StepMetrics| step.extra.contains_key("completions/mean_length");
        if job.rewards.is_none() && job.latest.as_ref().is_some_and(has_answers) {
            job.rewards = self.evaluations(job.id).rewards;
        }
    }

    /// Returns the last and the lowest loss on held-out rows, and the rewards.
    pub(crate) fn evaluations(&self, job: JobId) -> Evaluations {
        self.log_file(job).lock().evaluations()
    }

    /// Returns every step once and in order. For a step that was repeated after a resume, returns
    /// the last metrics.
    pub(crate) fn steps(&self, job: JobId) -> Vec<StepMetrics> {
        let mut steps = BTreeMap::new();
        steps.extend(self.metrics_tail(job).read_new().map(|metrics| (metrics.step, metrics)));
        steps.into_values().collect()
    }

    /// Returns a reader for a job's log that starts at the beginning.
    pub(crate) fn log_tail(&self, job: JobId) -> Tail<LogLine> {
        Tail::new(self.path(job, LOG))
    }

    /// Returns a reader for a job's metrics that starts at the beginning.
    pub(crate) fn metrics_tail(&self, job: JobId) -> Tail<StepMetrics> {
        Tail::new(self.path(job, METRICS))
    }

    /// Returns the jobs that have files.
    pub(crate) fn jobs(&self) -> BTreeSet<JobId> {
        self.files().map(|(job, ..)| job).collect()
    }

    /// Removes all files of a job.
    pub(crate) fn remove(&self, job: JobId) {
        self.log_files.lock().remove(&job);
        self.progress.lock().remove(&job);
        self.open.lock().retain(|open| *open != job);
        let paths = JobFile::ALL.map(|kind| self.path(job, kind));
        // A crash can leave the replacement of a file behind.
        let paths = paths.into_iter().chain([self.result_path(job)]);
        for path in paths.flat_map(|path| [AtomicFile::leftover_of(&path), path]) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(%error, "cannot remove {}", path.display());
                }
                _ => {}
            }
        }
    }

    /// Returns the job and the size of every file. One that disappears meanwhile is left out.
    pub(crate) fn file_sizes(&self) -> impl Iterator<Item = (JobId, ByteSize)> {
        self.files().filter_map(|(job, _, file)| Some((job, ByteSize(file.metadata().ok()?.len()))))
    }

    /// Returns every file: the job's number, the rest of the file name, and the directory entry.
    fn files(&self) -> impl Iterator<Item = (JobId, String, DirEntry)> {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let (job, rest) = name.split_at(name.find('.')?);
            Some((job.parse().ok()?, rest.to_owned(), entry))
        })
    }

    /// Returns a receiver that is notified of new lines for the job.
    pub(crate) fn changes(&self, job: JobId) -> watch::Receiver<u64> {
        self.log_file(job).lock().changes()
    }

    /// Calls `change`, which may change a job's files, while no line is written to them.
    pub(crate) fn edit<T>(&self, job: JobId, change: impl FnOnce() -> T) -> T {
        let log_file = self.log_file(job);
        let mut log_file = log_file.lock();
        let outcome = change();
        log_file.reset();
        self.progress.lock().remove(&job);
        outcome
    }

    fn write(
        &self,
        job: JobId,
        kind: JobFile,
        write: impl FnOnce(&mut JobLogFile) -> io::Result<()>,
    ) {
        let log_file = self.log_file(job);
        let (written, opened) = {
            let mut log_file = log_file.lock();
            let before = log_file.is_open();
            let written = write(&mut log_file);
            if written.is_err() {
                // The file may end with a partial line. Opening the file again ends that line.
                log_file.close();
            }
            (written, !before && log_file.is_open())
        };
        self.progress.lock().remove(&job);
        self.written.mark(&CopiedFile::Job(job, kind));
        // Logged once, however many lines are lost on a full disk.
        let lost_before = self.loses_lines.swap(written.is_err(), Ordering::Relaxed);
        if let (Err(error), false) = (written, lost_before) {
            tracing::warn!(%job, %error, "lines of jobs' journals are lost");
        }
        if opened {
            let mut open = self.open.lock();
            open.push_back(job);
            let closed = if open.len() > OPEN_FILES_MAX { open.pop_front() } else { None };
            drop(open);
            if let Some(closed) = closed {
                self.log_file(closed).lock().close();
            }
        }
    }

    fn path(&self, job: JobId, kind: JobFile) -> PathBuf {
        self.folder.join(format!("{job}.{}", kind.suffix()))
    }

    fn result_path(&self, job: JobId) -> PathBuf {
        self.folder.join(format!("{job}{RESULT}"))
    }

    fn log_file(&self, job: JobId) -> Arc<Mutex<JobLogFile>> {
        let log_file = || {
            let (log, metrics) = (self.path(job, LOG), self.path(job, METRICS));
            Arc::new(Mutex::new(JobLogFile::new(log, metrics, self.limits)))
        };
        let mut log_files = self.log_files.lock();
        if log_files.len() >= CACHED_FILES_MAX && !log_files.contains_key(&job) {
            log_files.retain(|_, log_file| {
                Arc::strong_count(log_file) > 1 || !log_file.lock().is_idle()
            });
        }
        Arc::clone(log_files.entry(job).or_insert_with(log_file))
    }
}
