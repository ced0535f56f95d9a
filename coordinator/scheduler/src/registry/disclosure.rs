//! Weights of other users that a registration would disclose.

use fleetune_shared::registry::{ModelFileSet, is_tensor_file};
use fleetune_shared::{ArtifactFile, JobId};

use crate::state::registry::Registry;
use crate::state::{Job, Phase, State};

/// Returns the job whose result is the base of job `id`'s adapter, if another user owns that job and no
/// version has the result. Sharing a job with one user must not let that user give it to all.
#[must_use]
pub fn private_base<'a>(state: &'a State, id: JobId, weights: &ModelFileSet) -> Option<&'a Job> {
    let user = &state.job(id).filter(|_| !weights.adapter_files.is_empty())?.spec.user;
    let is_tensors = |file: &&ArtifactFile| is_tensor_file(file.name.as_str());
    let is_registered =
        |file: &&ArtifactFile| Registry::of(state).files().any(|it| it.blob == file.blob);
    let private = weights.model_files.iter().filter(is_tensors).find(|it| !is_registered(it))?;
    let has_made = |job: &&Job| match &job.phase {
        Phase::Succeeded { artifact, .. } => {
            artifact.files.iter().any(|it| it.blob == private.blob)
        }
        _ => false,
    };
    let makers = Vec::from_iter(state.jobs().filter(has_made));
    makers.first().copied().filter(|_| makers.iter().all(|job| job.spec.user != *user))
}
