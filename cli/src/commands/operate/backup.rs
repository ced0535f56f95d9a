//! `fleetune coordinator backup`, `verify`, `restore` and `recover`.

use std::path::PathBuf;

use clap::Args;
use fleetune_coordinator::{
    BackupError, BackupProgress, BackupReport, BackupSummary, MissingFiles, RecoverOptions,
    RecoverReport, RestoreOptions, back_up, recover, restore, restore_isolated, verify_backup,
};
use fleetune_shared::{JobId, Notice};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::context::Context;
use crate::output::{Progress, to_json};

/// Highest number for the next job. It is far below JavaScript's largest safe integer.
const NEXT_JOB_MAX: u64 = 1_000_000_000_000;

/// Copy the running fleet's jobs, files and access into a folder on this machine
///
/// Another run copies only what has changed. The folder has the key of the fleet's certificate
/// authority, so keep it private.
///
/// The command fails if the fleet has lost a file. If the leader changes, the run continues with
/// the new leader's state. A folder with another fleet's backup, or with other files, is refused.
#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// New or empty folder, or that of an earlier backup of this fleet
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Read the earlier backup in full, and copy its damaged files again
    #[arg(long)]
    verify: bool,
}

/// Read a whole backup and report its damaged files; needs no fleet and changes nothing
///
/// The command fails if a file is damaged or missing.
#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// Folder of the backup
    #[arg(value_name = "DIR")]
    backup: PathBuf,
}

/// Create the data folder of a new coordinator from a backup
///
/// All that happened after the backup is lost. The old coordinators must not start again,
/// unless the copy is --isolated.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// Folder of the backup
    #[arg(value_name = "DIR")]
    backup: PathBuf,
    /// New or empty folder for the coordinator
    #[arg(long, value_name = "NEW")]
    data_dir: PathBuf,
    #[command(flatten)]
    numbers: Numbers,
    /// Restore a damaged backup without its damaged models, data, results and logs
    ///
    /// Without this flag, a damaged file is named and nothing is restored. A backup whose state or
    /// certificate authority is damaged cannot be restored.
    #[arg(long)]
    skip_damaged: bool,
    /// Make a copy for a test beside the running fleet: without its tokens, agents and notifications
    ///
    /// The copy takes no agents or members, sends no notifications and expires no results. It
    /// accepts submissions, but never runs them. It lacks the fleet's certificate authority, and
    /// changes no login.
    #[arg(long)]
    isolated: bool,
}

/// Make the stopped coordinator on this machine the only one, after a majority is lost for good
///
/// Changes that had not reached it are lost. The other coordinators must not start again.
#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// Folder of the coordinator
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Compare with this backup first, and change nothing if the coordinator lacks some of it
    #[arg(long, value_name = "DIR")]
    backup: Option<PathBuf>,
    #[command(flatten)]
    numbers: Numbers,
}

#[derive(Debug, Args)]
struct Numbers {
    /// Number of the next job, above all that the fleet has given [default: leave out 1,000, and
    /// one for each second since the fleet began]
    ///
    /// For `coordinator restore`, the default rises with each restore of the same backup, by at
    /// least 1,000 if the backup's folder is writable.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..=NEXT_JOB_MAX))]
    next_job: Option<u64>,
}

impl Backup {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let (mut verifying, mut copying) = (None, None);
        let show = |progress| match progress {
            BackupProgress::Verifying { done, total } => verifying
                .get_or_insert_with(|| Progress::bytes(output, "verifying"))
                .at(done, total, ""),
            BackupProgress::Copying { done, total } => {
                verifying = None;
                copying
                    .get_or_insert_with(|| Progress::bytes(output, "copying"))
                    .at(done, total, "");
            }
        };
        let report = back_up(&client, &self.folder, self.verify, show).await;
        drop((verifying, copying));
        let BackupReport { taken_ms, jobs, files, bytes, bytes_copied, damaged, missing } =
            report.map_err(to_failure)?;
        let folder = self.folder.display().to_string();
        let mut text = format!(
            "backed up {jobs} jobs to {folder}: {bytes}, of which {bytes_copied} were copied"
        );
        if damaged > 0 {
            text += &format!(
                "\ndamaged files of the earlier backup, now replaced or unneeded: {damaged}"
            );
        }
        let (bytes, bytes_copied) = (bytes.0, bytes_copied.0);
        let json = Totals::Written { folder, taken_ms, jobs, files, bytes, bytes_copied, damaged }
            .json(&missing);
        if missing.files.is_empty() {
            return output.event(&text, &json);
        }
        let message = format!("the backup has the rest, but the fleet cannot read {missing}");
        Err(Failure::new("corrupt", message).detail(text, "backup", json).hint(
            "start unreachable coordinators, copy the blobs of an older backup into the data folder, submit the same \
             model or data again, or remove the jobs",
        ))
    }
}

impl Verify {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let mut progress = Progress::bytes(&context.output, "verifying");
        let summary = verify_backup(&self.backup, |at, total| progress.at(at, total, ""));
        drop(progress);
        let BackupSummary { taken_ms, jobs, bytes, missing, .. } = summary.map_err(to_failure)?;
        let folder = self.backup.display().to_string();
        let text = format!("{folder} has {jobs} jobs as of {}, with {bytes}", date(taken_ms));
        let json = Totals::Verified { folder, taken_ms, jobs, bytes: bytes.0 }.json(&missing);
        if missing.files.is_empty() {
            return context.output.event(&format!("{text}; every file is whole"), &json);
        }
        let failure = Failure::new("corrupt", format!("the backup lacks {missing}"));
        let hint = "`fleetune coordinator backup DIR --verify` copies damaged files again from the fleet; \
                    for those lost before the backup, look in older backups and former data folders";
        Err(failure.detail(text, "backup", json).hint(hint))
    }
}

impl Recover {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let mut options = RecoverOptions::default();
        (options.backup, options.next_job) = (self.backup, self.numbers.next_job.map(JobId));
        let RecoverReport { jobs, next_job, removed, missing, .. } =
            recover(&self.data_dir, &options)
                .map_err(|error| Failure::new("coordinator", error.to_string()))?;
        let others = if removed.is_empty() { "none".into() } else { removed.join(", ") };
        let advice = match missing.files.is_empty() {
            true => Notice::note(
                "start it as before, and check its jobs before you empty the data folder of another one",
            ),
            false => Notice::warning(format!(
                "it lacks {missing}\n\
                 keep the other data folders and all backups, which may have the only copies\n\
                 run `cp -rn FOLDER/blobs {}/` with each, start it as before, and check it with \
                 `fleetune coordinator scrub`",
                self.data_dir.display()
            )),
        };
        let text = format!(
            "this coordinator is now the only one, with {jobs} jobs; removed: {others}\n\
             the next job gets the number {next_job}, and the next backup needs a new folder\n\
             {advice}"
        );
        let json = Totals::Recovered { jobs, removed, next_job: next_job.0 }.json(&missing);
        context.output.event(&text, &json)
    }
}

impl Restore {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { backup, data_dir, numbers, skip_damaged, isolated } = self;
        let options = RestoreOptions { next_job: numbers.next_job.map(JobId), skip_damaged };
        let mut progress = Progress::bytes(&context.output, "restoring");
        let show = |at, total| progress.at(at, total, "");
        let report = match isolated {
            true => restore_isolated(&backup, &data_dir, options, show),
            false => restore(&backup, &data_dir, options, show),
        };
        drop(progress);
        let (report, folder) = (report.map_err(to_failure)?, data_dir.display().to_string());
        if !report.missing.files.is_empty() {
            context.output.note(&format!("restored without {}", report.missing));
        }
        let (listen, then) = match (isolated, report.is_secured) {
            (true, _) => (
                " --listen 127.0.0.1:7171",
                "give commands `--coordinator 127.0.0.1:7171`\n\
                 it takes no agents, so jobs that you submit to it never run",
            ),
            (false, true) => (" --listen 0.0.0.0:7070", "its earlier options"),
            (false, false) => ("", "its earlier options"),
        };
        let text = format!(
            "restored {} jobs as of {}; the next job gets the number {}\n\
             start it with `fleetune coordinator{listen} --data-dir {folder}` and {then}",
            report.jobs,
            date(report.taken_ms),
            report.next_job,
        );
        let (taken_ms, jobs, next_job) = (report.taken_ms, report.jobs, report.next_job.0);
        let json = Totals::Restored { folder, taken_ms, jobs, next_job }.json(&report.missing);
        context.output.event(&text, &json)
    }
}

fn date(at_ms: u64) -> jiff::Timestamp {
    jiff::Timestamp::from_second((at_ms / 1000) as i64).unwrap_or_default()
}

/// `coordinator backup`, `verify`, `restore` and `recover` each print one object.
/// If a file is missing, `backup` and `verify` print the error `corrupt`, with these keys under
/// `backup`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct BackupJson<'a> {
    #[serde(flatten)]
    totals: Totals,
    missing: MissingJson<'a>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum Totals {
    Written {
        /// `folder`, `taken_ms`: The written or verified folder, and the time of the fleet's state.
        /// `recover` has neither.
        folder: String,
        taken_ms: u64,
        /// The number of jobs.
        jobs: u64,
        /// `files`, `bytes_copied`: From `backup`, the number of its files, and the bytes that this
        /// run has transferred.
        files: usize,
        /// From `backup`, the size of its content, and from `verify` the size of the files that a
        /// restore writes.
        bytes: u64,
        bytes_copied: u64,
        /// From `backup`, the number of damaged files that `--verify` found in the earlier backup.
        damaged: usize,
    },
    Verified {
        folder: String,
        taken_ms: u64,
        jobs: usize,
        bytes: u64,
    },
    Recovered {
        jobs: usize,
        /// From `recover`, the addresses of the removed members.
        removed: Vec<String>,
        /// From `restore` and `recover`, the number of the next job.
        next_job: u64,
    },
    Restored {
        folder: String,
        taken_ms: u64,
        jobs: usize,
        next_job: u64,
    },
}

#[derive(Serialize, JsonSchema)]
struct MissingJson<'a> {
    /// `files`, `jobs`: A description of each lost or skipped file, and the jobs that they belong
    /// to. For `recover`, these are the files that the survivor lacks.
    files: &'a [String],
    jobs: Vec<u64>,
}

impl Totals {
    fn json(self, missing: &MissingFiles) -> Value {
        let jobs = missing.jobs.iter().map(|job| job.0).collect();
        to_json(&BackupJson { totals: self, missing: MissingJson { files: &missing.files, jobs } })
    }
}

fn to_failure(error: BackupError) -> Failure {
    let code = match error {
        BackupError::Client(error) => return error.into(),
        BackupError::Io { .. } => "io",
        BackupError::Refused { .. } => "refused",
        BackupError::Damaged(_) => "corrupt",
        BackupError::Database(_) => "coordinator",
    };
    Failure::new(code, error.to_string())
}
