//! Models and results that the coordinator stores, found or downloaded by the hashes of their files.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use fleetune_hub::{Hub, Kind, ModelFiles, Name, Settings};
use fleetune_proto::Client;
use fleetune_shared::{Artifact, ArtifactFile, ArtifactKind};

use super::folders::cache_folder;
use super::hub_model::ModelSource;
use super::known_hashes::KnownHashes;
use crate::Failure;
use crate::context::Context;
use crate::fleet::pull;
use crate::output::Output;

/// Returns the model with the `known` files: a copy on this machine, or else a download.
pub(super) async fn stored_base(
    context: &Context,
    known: &[ArtifactFile],
    name: &str,
    places: &[PathBuf],
    files: ModelFiles,
) -> Result<ModelSource, Failure> {
    match local_copy(known, name, places)? {
        Some(path) => Ok(path.into()),
        None => fetch_base(context, known, files).await,
    }
}

/// Returns a copy of the model on this machine: an earlier download, one of `places`, or the model
/// `name` in the hub's cache.
pub(super) fn local_copy(
    files: &[ArtifactFile],
    name: &str,
    places: &[PathBuf],
) -> Result<Option<PathBuf>, Failure> {
    if files.is_empty() {
        return Err(Failure::new("not_found", "the job has no files of a model"));
    }
    let model = as_artifact(files.to_vec());
    let folder = result_folder(&model)?;
    if is_fetched(&model, &folder) {
        return Ok(Some(model_in(folder, files)));
    }
    for place in places.iter().cloned().chain(in_hub_cache(name, ModelFiles::All)) {
        if has_files(&place, files)? {
            return Ok(Some(place));
        }
    }
    Ok(None)
}

/// Downloads the model from the coordinator to the cache folder, without weights if `wanted` has
/// none.
pub(super) async fn fetch_base(
    context: &Context,
    files: &[ArtifactFile],
    wanted: ModelFiles,
) -> Result<ModelSource, Failure> {
    let needs_weights =
        matches!(wanted, ModelFiles::All | ModelFiles::Either | ModelFiles::Adapter);
    let (files, mut stored): (_, Vec<_>) =
        files.iter().cloned().partition(|file| needs_weights || !is_weights(file));
    // An index comes before its shards, as in a local folder.
    stored.sort_by_key(|file| !file.name.as_str().ends_with(".json"));
    let model = as_artifact(files);
    announce_download(context, &model)?;
    let folder = fetch_result(&context.client()?, &model, &context.output).await?;
    Ok(ModelSource { stored, ..model_in(folder, &model.files).into() })
}

/// Announces the download of a result, unless the cache folder has it.
pub(super) fn announce_download(context: &Context, result: &Artifact) -> Result<(), Failure> {
    if !is_fetched(result, &result_folder(result)?) {
        context.announce_download(result.bytes());
    }
    Ok(())
}

/// Returns whether a file has tensors in safetensors, or is their index.
pub(crate) fn is_weights(file: &ArtifactFile) -> bool {
    file.name.as_str().contains(".safetensors")
}

/// Downloads files to the cache folder, unless they are there.
pub(crate) async fn fetch_result(
    client: &Client,
    artifact: &Artifact,
    output: &Output,
) -> Result<PathBuf, Failure> {
    let folder = result_folder(artifact)?;
    if !is_fetched(artifact, &folder) {
        pull(client, artifact, &folder, output).await?;
    }
    Ok(folder)
}

/// Returns the place of a result in the cache folder. It is named for all files, because two
/// results may share any one of them, even the largest.
pub(crate) fn result_folder(artifact: &Artifact) -> Result<PathBuf, Failure> {
    let mut hasher = blake3::Hasher::new();
    for file in &artifact.files {
        hasher.update(format!("{} {}\n", file.blob, file.name).as_bytes());
    }
    Ok(cache_folder("results")?.join(hasher.finalize().to_string()))
}

/// Returns whether `folder` has all files of a result, each with its size.
pub(crate) fn is_fetched(artifact: &Artifact, folder: &Path) -> bool {
    artifact.files.iter().all(|file| {
        folder.join(file.name.as_str()).metadata().is_ok_and(|it| it.len() == file.bytes.0)
    })
}

fn as_artifact(files: Vec<ArtifactFile>) -> Artifact {
    Artifact { kind: ArtifactKind::Model, step: 0, files }
}

/// Returns the GGUF file among a model's files, if it is one. Of several parts it is the first.
pub(super) fn gguf(files: &[ArtifactFile]) -> Option<&ArtifactFile> {
    files
        .iter()
        .filter(|file| fleetune_shared::hub_name::is_gguf(file.name.as_str()))
        .min_by_key(|file| &file.name)
}

/// Returns the path of the model whose files are in `folder`.
fn model_in(folder: PathBuf, files: &[ArtifactFile]) -> PathBuf {
    match gguf(files) {
        Some(file) => folder.join(file.name.as_str()),
        None => folder,
    }
}

/// Returns the model `name` if the hub's cache has these `files` of it. Contacts no hub.
pub(super) fn in_hub_cache(name: &str, files: ModelFiles) -> Option<PathBuf> {
    let name = Name::parse(Kind::Model, name)?;
    // A cache that cannot be read only costs a download.
    let hub = Hub::new(Settings { offline: true, ..Settings::from_environment().ok()? }).ok()?;
    Some(hub.model(&name, files, &|_| Ok(()), &mut Vec::new()).ok()?.path)
}

/// Returns whether the model at `place` has these files.
fn has_files(place: &Path, files: &[ArtifactFile]) -> Result<bool, Failure> {
    let hashes = KnownHashes(cache_folder("hashes").ok());
    let is_gguf = gguf(files).is_some();
    for file in files {
        let path = match is_gguf {
            true => place.to_owned(),
            false => place.join(file.name.as_str()),
        };
        // The path may be that of another user, who alone can read it.
        if !path.metadata().is_ok_and(|meta| meta.is_file() && meta.len() == file.bytes.0) {
            return Ok(false);
        }
        match hashes.hash(&path, SystemTime::now(), |_| ()) {
            Ok((blob, _)) if blob == file.blob => {}
            Err(error) if error.kind() != std::io::ErrorKind::PermissionDenied => {
                return Err(Failure::io(&path, &error));
            }
            _ => return Ok(false),
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use fleetune_shared::{BlobHash, ByteSize};

    use super::*;

    #[test]
    fn a_result_is_fetched_only_if_each_file_has_its_size() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| ArtifactFile {
            name: name.to_owned().try_into().unwrap(),
            blob: BlobHash([1; 32]),
            bytes: ByteSize(3),
        };
        let result = as_artifact(vec![file("a"), file("b")]);
        let found = [("a", "123"), ("b", "12"), ("b", "1234"), ("b", "123")].map(|(name, text)| {
            std::fs::write(folder.path().join(name), text).unwrap();
            is_fetched(&result, folder.path())
        });
        assert_eq!(found, [false, false, false, true]);
    }
}
