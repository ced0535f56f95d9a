//! Results of jobs and sweeps, and their download.

use std::path::{Path, PathBuf};

use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, JobId, SweepView};

use crate::Failure;
use crate::output::{Output, Progress, local_time};

/// Returns a job and its published result.
pub(crate) async fn result_of(client: &Client, id: JobId) -> Result<(JobView, Artifact), Failure> {
    let job = client.job(id).await?;
    match job.artifact.clone() {
        Some(artifact) => Ok((job, artifact)),
        None => {
            let message = match job.files_removed_ms {
                Some(at) => format!("the files of job {id} were removed {}", local_time(at)),
                None => format!("job {id} is {} and has no result", job.phase.as_str()),
            };
            let failure = Failure::new("not_found", message);
            Err(failure.hint("`fleetune adapters` lists stored results"))
        }
    }
}

/// Returns the job of a sweep's best trial so far.
pub(crate) async fn best_job(client: &Client, sweep: &SweepView) -> Result<JobView, Failure> {
    let name = &sweep.name;
    let missing = |message: String| {
        Failure::new("not_found", message)
            .hint(format!("`fleetune sweep show {name}` shows its trials"))
    };
    // Trials that were shared are not all trials.
    if sweep.is_private() {
        let message =
            format!("sweep `{name}` belongs to `{}`; {}", sweep.user, SweepView::PRIVATE_NOTE);
        return Err(Failure::new("denied", message));
    }
    let best = sweep.best().and_then(|best| best.job);
    let best = best.ok_or_else(|| missing(format!("no trial of `{name}` is complete")))?;
    client.job(best).await.map_err(|error| match error.code {
        ErrorCode::NotFound => missing(format!("job {best}, the best of `{name}`, was removed")),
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
