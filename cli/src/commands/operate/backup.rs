//! `fleetune coordinator backup` and `restore`.

use std::path::PathBuf;

use clap::Args;
use fleetune_coordinator::{
    BackupError, BackupProgress, BackupReport, MissingFiles, RestoreOptions, back_up, restore,
};
use fleetune_shared::JobId;
use serde_json::{Value, json};

use crate::Failure;
use crate::context::Context;
use crate::output::Progress;

/// Highest number for the next job. It is far below JavaScript's largest safe integer.
const NEXT_JOB_MAX: u64 = 1_000_000_000_000;

/// Copy the running fleet's jobs, files and access into a folder on this machine
///
/// Another run copies only what has changed. The folder has the key of the fleet's certificate
/// authority, so keep it private.
#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// New or empty folder, or that of an earlier backup of this fleet
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Read the earlier backup in full, and copy its damaged files again
    #[arg(long)]
    verify: bool,
}

/// Create the data folder of a new coordinator from a backup
///
/// All that happened after the backup is lost. The old coordinators must not start again.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// Folder of the backup
    #[arg(value_name = "DIR")]
    backup: PathBuf,
    /// New or empty folder for the coordinator
    #[arg(long, value_name = "NEW")]
    data_dir: PathBuf,
    /// Number of the next job, above all that the fleet has given [default: leave out 1,000]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..=NEXT_JOB_MAX))]
    next_job: Option<u64>,
    /// Restore a damaged backup without its damaged models, data, results and logs
    #[arg(long)]
    skip_damaged: bool,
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
        let json = json!({
            "folder": folder,
            "taken_ms": taken_ms,
            "jobs": jobs,
            "files": files,
            "bytes": bytes,
            "bytes_copied": bytes_copied,
            "damaged": damaged,
            "missing": missing_json(&missing),
        });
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

impl Restore {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { backup, data_dir, next_job, skip_damaged } = self;
        let options = RestoreOptions { next_job: next_job.map(JobId), skip_damaged };
        let mut progress = Progress::bytes(&context.output, "restoring");
        let report = restore(&backup, &data_dir, options, |at, total| progress.at(at, total, ""));
        drop(progress);
        let (report, folder) = (report.map_err(to_failure)?, data_dir.display().to_string());
        if !report.missing.files.is_empty() {
            context.output.note(&format!("restored without {}", report.missing));
        }
        let taken = jiff::Timestamp::from_second((report.taken_ms / 1000) as i64);
        let listen = if report.is_secured { " --listen 0.0.0.0:7070" } else { "" };
        let text = format!(
            "restored {} jobs as of {}; the next job gets the number {}\n\
             start it with `fleetune coordinator{listen} --data-dir {folder}` and its earlier options",
            report.jobs,
            taken.unwrap_or_default(),
            report.next_job,
        );
        let json = json!({
            "folder": folder,
            "taken_ms": report.taken_ms,
            "jobs": report.jobs,
            "next_job": report.next_job,
            "missing": missing_json(&report.missing),
        });
        context.output.event(&text, &json)
    }
}

fn missing_json(missing: &MissingFiles) -> Value {
    json!({"files": missing.files, "jobs": missing.jobs})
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
