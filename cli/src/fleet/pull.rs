//! Download of artifacts, and the choice of a sweep's best job.

use std::path::{Path, PathBuf};

use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::view::{JobFilter, JobView};
use fleetune_shared::{Artifact, ArtifactFile, SweepView};

use super::folders::scratch_folder;
use crate::Failure;
use crate::output::{Output, Progress, SweepTable, sanitize_line};

fn not_found(sweep: &SweepView, message: String) -> Failure {
    let sweep = sweep.name_in_command();
    Failure::new("not_found", message)
        .hint(format!("`fleetune sweep show {sweep}` shows its trials"))
}

/// Returns the error for a sweep without a complete `noun`. Its hint names any unranked weights.
pub(crate) async fn no_complete_trial(client: &Client, sweep: &SweepView, noun: &str) -> Failure {
    let name = &sweep.name;
    let failure = not_found(sweep, format!("no {noun} of `{name}` is complete"));
    let filter = JobFilter { sweep: Some(name.clone()), ..JobFilter::default() };
    // Without the jobs, the hint to `sweep show` still leads to the same advice.
    let Ok(listed) = client.jobs(filter).await else { return failure };
    let advice = SweepTable::new(sweep.clone(), listed.jobs).unranked_line();
    advice.into_iter().fold(failure, Failure::hint)
}

/// Refuses a sweep that has no winner, because its trials are not comparable.
pub(crate) fn require_comparable(sweep: &SweepView) -> Result<(), Failure> {
    let Some(note) = sweep.note.as_ref().filter(|_| !sweep.is_comparable()) else { return Ok(()) };
    Err(Failure::new("refused", sanitize_line(&format!("sweep `{}`: {note}", sweep.name))))
}

/// Returns the job of a sweep's best trial so far.
pub(crate) async fn best_job(client: &Client, sweep: &SweepView) -> Result<JobView, Failure> {
    let name = &sweep.name;
    // Trials that were shared are not all trials.
    if sweep.is_private() {
        let message = format!(
            "sweep `{name}` belongs to `{}`; only its owner and admins can use its best trial",
            sweep.user
        );
        let hint = "name a trial that is shared with you by its job number";
        return Err(Failure::new("denied", message).hint(hint));
    }
    require_comparable(sweep)?;
    let Some(best) = sweep.best().and_then(|best| best.job) else {
        return Err(Box::pin(no_complete_trial(client, sweep, sweep.ranked_noun())).await);
    };
    client.job(best).await.map_err(|error| match error.code {
        ErrorCode::NotFound => {
            not_found(sweep, format!("job {best}, the best of `{name}`, was removed"))
        }
        _ => error.into(),
    })
}

/// Downloads every file of an artifact to `folder` and verifies its hash. Returns the files' paths.
pub(crate) async fn pull(
    client: &Client,
    artifact: &Artifact,
    folder: &Path,
    output: &Output,
) -> Result<Vec<PathBuf>, Failure> {
    std::fs::create_dir_all(folder).map_err(|error| Failure::io(folder, &error))?;
    let mut paths = Vec::with_capacity(artifact.files.len());
    for file in &artifact.files {
        let path = folder.join(file.name.as_str());
        let mut progress = Progress::bytes(output, &format!("fetch {}", file.name));
        client
            .download(file.blob, file.bytes, &path, |done, total| {
                if done < total {
                    progress.at(done, total, "");
                }
            })
            .await?;
        progress.clear();
        paths.push(path);
    }
    Ok(paths)
}

/// Returns the content of a small file of a job.
pub(crate) async fn read_stored(client: &Client, file: &ArtifactFile) -> Result<Vec<u8>, Failure> {
    let folder = scratch_folder()?;
    let path = folder.path().join("file");
    client.download(file.blob, file.bytes, &path, |_, _| {}).await?;
    std::fs::read(&path).map_err(|error| Failure::io(&path, &error))
}
