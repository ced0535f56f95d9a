//! Preflight of a dry run whose files are partly here and partly on the coordinator. It must upload
//! nothing, so it downloads the stored ones, except a base's weights in safetensors.

use std::fs;
use std::os::unix::fs::symlink;

use fleetune_agent::preflight_here;
use fleetune_proto::Client;
use fleetune_shared::{Artifact, InputRole, JobFolder, JobSpec, Submission};
use fleetune_train::preflight::Preflight;

use crate::Failure;
use crate::fleet::scratch_folder;
use crate::recipe::{InputFile, Origin, Uploads, is_weights};

/// Outcome of a check that has passed.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) warnings: Vec<String>,
    /// Whether the weight files of a base were left out.
    pub(super) lacks_weights: bool,
}

/// Checks the jobs of a submission as the coordinator would.
pub(super) async fn check(
    client: &Client,
    submission: &Submission,
    uploads: &Uploads,
) -> Result<Findings, Failure> {
    let mut found = Findings::default();
    let (specs, checkpoint) = match submission {
        Submission::Jobs(specs) => (specs.as_slice(), None),
        Submission::Resume { from, spec: Some(spec), .. } => {
            (std::slice::from_ref(&**spec), client.job(*from).await?.checkpoint)
        }
        _ => return Ok(found),
    };
    for spec in specs {
        check_job(client, spec, checkpoint.as_ref(), uploads, &mut found).await?;
    }
    Ok(found)
}

async fn check_job(
    client: &Client,
    spec: &JobSpec,
    checkpoint: Option<&Artifact>,
    uploads: &Uploads,
    found: &mut Findings,
) -> Result<(), Failure> {
    let root = scratch_folder()?;
    let job = JobFolder::new(root.path().to_owned(), spec.clone(), checkpoint.is_some());
    let (mut preflight, mut files) = (Preflight::default(), Vec::new());
    for input in &spec.inputs {
        let local = uploads.file_of(input).filter(|file| matches!(file.origin, Origin::Disk));
        match local {
            None if input.role == InputRole::Model && is_weights(&input.file) => {
                preflight.without_weights(job.model());
                found.lacks_weights = true;
            }
            _ => files.push((&input.file, local, job.path_of(input))),
        }
    }
    let state = checkpoint.iter().flat_map(|it| &it.files).filter(|file| !is_weights(file));
    files.extend(state.map(|file| (file, None, job.checkpoint().join(file.name.as_str()))));
    for (file, local, at) in files {
        let failed = |error| Failure::io(&at, &error);
        at.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
        match local {
            Some(InputFile { path, .. }) => {
                std::path::absolute(path).and_then(|path| symlink(path, &at)).map_err(failed)?;
            }
            None => _ = client.download(file.blob, file.bytes, &at, |_, _| {}).await?,
        }
    }
    Ok(preflight_here(&mut preflight, &[job], root.path(), |_, text| found.warnings.push(text))?)
}
