//! Sizes of the stored files, by user and kind.

use std::collections::HashMap;

use fleetune_shared::stored_bytes::{StoredBytes, StoredKind};
use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, InputRole, StageSpec};

use crate::state::registry::Registry;
use crate::state::{Job, Phase, State};

/// Returns the bytes of the users that `includes` selects, as if there were no others; without logs.
///
/// A file counts once: for its first [`StoredKind`], and among equals for the oldest job. So the
/// bytes of pruned trials are those that nothing else needs.
#[must_use]
pub fn stored_bytes(state: &State, includes: impl Fn(&str) -> bool) -> StoredBytes {
    let mut uses: Vec<(&str, StoredKind, &ArtifactFile)> = Vec::new();
    for (_, model) in Registry::of(state).models() {
        let files = model.versions().flat_map(|(_, version)| version.files());
        uses.extend(files.map(|file| (model.owner.as_str(), StoredKind::Registered, file)));
    }
    for job in state.jobs() {
        let files = job.files().enumerate();
        uses.extend(files.map(|(at, file)| (job.spec.user.as_str(), kind(job, at, file), file)));
    }
    for sweep in state.unfinished_sweeps() {
        let inputs = sweep.spec.inputs.iter().flat_map(|it| &it.files);
        uses.extend(inputs.map(|it| (sweep.spec.user.as_str(), StoredKind::Uploads, &it.file)));
    }
    for pipeline in state.running_pipelines() {
        let files = pipeline.spec.stages.iter().flat_map(StageSpec::files);
        uses.extend(files.map(|file| (pipeline.spec.user.as_str(), StoredKind::Uploads, file)));
    }
    let mut blobs: HashMap<BlobHash, (&str, StoredKind, ByteSize)> = HashMap::new();
    for (owner, kind, file) in uses {
        let is_first = blobs.get(&file.blob).is_none_or(|counted| kind < counted.1);
        if is_first && includes(owner) {
            blobs.insert(file.blob, (owner, kind, file.bytes));
        }
    }
    let mut stored = StoredBytes::default();
    for (owner, kind, bytes) in blobs.into_values() {
        stored.add(owner, kind, bytes);
    }
    stored
}

/// Returns the kind of the file at a position of [`Job::files`], which begins with the inputs.
fn kind(job: &Job, at: usize, file: &ArtifactFile) -> StoredKind {
    match (job.spec.inputs().get(at).map(|input| input.role), &job.phase) {
        (Some(InputRole::Data), _) => StoredKind::Data,
        (Some(_), _) => StoredKind::Models,
        (None, Phase::Succeeded { artifact, .. })
            if artifact.files.iter().any(|it| it.blob == file.blob) =>
        {
            StoredKind::Results
        }
        (None, Phase::Pruned { .. }) => StoredKind::Pruned,
        (None, _) => StoredKind::Checkpoints,
    }
}
