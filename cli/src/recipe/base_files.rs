//! Model that a job started from, found by the hashes of its files.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use fleetune_hub::{Hub, Kind, ModelFiles, Name, Settings};
use fleetune_shared::{Artifact, ArtifactFile, ArtifactKind};

use super::folders::cache_folder;
use super::known_hashes::KnownHashes;
use super::names::{fetch_result, is_fetched, result_folder};
use crate::Failure;
use crate::context::Context;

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
    for place in places.iter().cloned().chain(in_hub_cache(name)) {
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
) -> Result<PathBuf, Failure> {
    let mut files = files.to_vec();
    if matches!(wanted, ModelFiles::Configuration | ModelFiles::Tokenizer) {
        files.retain(|file| !file.name.as_str().contains(".safetensors"));
    }
    let model = as_artifact(files);
    let folder = fetch_result(&context.client()?, &model, &context.output).await?;
    Ok(model_in(folder, &model.files))
}

fn as_artifact(files: Vec<ArtifactFile>) -> Artifact {
    Artifact { kind: ArtifactKind::Model, step: 0, files }
}

/// Returns the GGUF file among a model's files, if it is one. Of several parts it is the first.
fn gguf(files: &[ArtifactFile]) -> Option<&ArtifactFile> {
    let is_gguf = |file: &&ArtifactFile| file.name.as_str().to_lowercase().ends_with(".gguf");
    files.iter().filter(is_gguf).min_by_key(|file| &file.name)
}

/// Returns the path of the model whose files are in `folder`.
fn model_in(folder: PathBuf, files: &[ArtifactFile]) -> PathBuf {
    match gguf(files) {
        Some(file) => folder.join(file.name.as_str()),
        None => folder,
    }
}

/// Returns the model `name` if the hub's cache has it whole. Contacts no hub.
fn in_hub_cache(name: &str) -> Option<PathBuf> {
    let name = Name::parse(Kind::Model, name)?;
    // A cache that cannot be read only costs a download.
    let hub = Hub::new(Settings { offline: true, ..Settings::from_environment().ok()? }).ok()?;
    Some(hub.model(&name, ModelFiles::All, &|_| Ok(()), &mut Vec::new()).ok()?.path)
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
