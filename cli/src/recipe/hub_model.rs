//! Models of the hub for a command: downloaded here, or left for the coordinator to download.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use fleetune_hub::model::download_model;
use fleetune_hub::{HubModel, ModelFiles, Name, RemoteFile};
use fleetune_model::encoder::Encoder;
use fleetune_proto::Client;
use fleetune_proto::client::HubFileState;
use fleetune_proto::routes::messages::HubRequest;
use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, ModelSpec};

use super::folders::cache_folder;
use crate::Failure;
use crate::context::Context;
use crate::fleet::Pauses;
use crate::hub::with_hub;
use crate::output::{Output, Progress, sanitize_line};

/// Name of a version's own file of prompts, in a cached copy that has the private one of its job in that place.
/// Jobs get this one, because their readers may not be those of the version's job.
pub(super) const PUBLIC_PROMPTS_FILE: &str = "trained_prompts.public";

/// A model on this machine, and its weights if they are elsewhere.
#[derive(Clone, Debug, Default)]
pub(crate) struct ModelSource {
    pub(crate) path: PathBuf,
    /// Weights that only the coordinator downloads.
    pub(crate) weights: Vec<RemoteFile>,
    /// Weights that stay on the coordinator.
    pub(crate) stored: Vec<ArtifactFile>,
    /// Commit of the hub that the files come from.
    pub(crate) commit: Option<String>,
}

impl ModelSource {
    pub(crate) fn has_weights_elsewhere(&self) -> bool {
        !self.weights.is_empty() || !self.stored.is_empty()
    }
}

/// Returns the size of the files of a model on this machine.
pub(crate) fn size_of_model(path: &Path) -> Result<ByteSize, Failure> {
    let mut bytes = 0;
    for file in fleetune_model::files_of(path)? {
        bytes += file.metadata().map_err(|error| Failure::io(&file, &error))?.len();
    }
    Ok(ByteSize(bytes))
}

impl From<PathBuf> for ModelSource {
    fn from(path: PathBuf) -> Self {
        Self { path, ..Self::default() }
    }
}

/// Downloads `files` of a model. With [`ModelFiles::ListedWeights`], it downloads the weights only
/// if the coordinator cannot.
pub(super) async fn download(
    context: &Context,
    name: &Name,
    files: ModelFiles,
) -> Result<ModelSource, Failure> {
    let output = &context.output;
    // A model that cannot be trained is refused before its weights are downloaded.
    let accept = |text: &str| {
        ModelSpec::from_hf_config(text).map(drop).map_err(|why| {
            let keys = text.parse::<serde_json::Value>().ok();
            keys.as_ref().and_then(Encoder::label_advice).unwrap_or_else(|| why.to_string())
        })
    };
    let announce = |bytes| context.announce_download(ByteSize(bytes));
    let get = |files| {
        with_hub(output, |hub, shown| download_model(hub, name, files, &accept, &announce, shown))
    };
    let model = get(files)?;
    let Some(largest) = model.weights.iter().max_by_key(|file| file.bytes) else {
        let is_partial = matches!(files, ModelFiles::Configuration | ModelFiles::Tokenizer);
        let is_torn =
            is_partial && model.path.is_dir() && fleetune_model::has_weights(&model.path).is_err();
        let path = if is_torn { without_weights(&model)? } else { model.path };
        return Ok(ModelSource { commit: Some(model.commit), ..path.into() });
    };
    // A coordinator that cannot be asked is reported by the command; a dry run needs none.
    let state = match context.client() {
        Ok(client) => client.check_hub(request(largest)).await.ok(),
        Err(_) => None,
    };
    match state {
        Some(HubFileState::Coming { .. } | HubFileState::Stored(_)) => {
            let (repo, commit) = (&name.repo, &model.commit);
            output.note(&format!(
                "{repo}: the coordinator gets the weights of commit {commit} from its hub"
            ));
            return Ok(ModelSource {
                path: without_weights(&model)?,
                weights: model.weights,
                stored: Vec::new(),
                commit: Some(model.commit),
            });
        }
        Some(HubFileState::Refused(why)) => note_detour(output, &why),
        Some(HubFileState::NoHub) | None => {}
    }
    let model = get(ModelFiles::All)?;
    Ok(ModelSource { commit: Some(model.commit), ..model.path.into() })
}

fn note_detour(output: &Output, why: &str) {
    let why = sanitize_line(why);
    output.note(&format!(
        "the coordinator cannot download the weights, so they go through this machine ({why})"
    ));
}

/// Returns a folder with links to the downloaded files alone. The snapshot can have an index of
/// another program without its shards, which is no valid model.
fn without_weights(model: &HubModel) -> Result<PathBuf, Failure> {
    let snapshot =
        std::path::absolute(&model.path).map_err(|error| Failure::io(&model.path, &error))?;
    let hash = blake3::hash(format!("{snapshot:?} {:?}", model.present).as_bytes()).to_hex();
    let folder = cache_folder("without-weights")?.join(&hash[..32]);
    for name in &model.present {
        let link = folder.join(name);
        let created = std::fs::create_dir_all(link.parent().unwrap_or(&folder))
            .and_then(|()| std::os::unix::fs::symlink(snapshot.join(name), &link));
        match created {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(Failure::io(&link, &error));
            }
            _ => {}
        }
    }
    Ok(folder)
}

/// Refuses a folder of the hub's cache whose weights were never downloaded, because a folder
/// without weights is trained from random ones.
pub(super) fn require_weights_of_snapshot(path: &Path) -> Result<(), Failure> {
    let name = |levels| Some(path.ancestors().nth(levels)?.file_name()?.to_str()?.to_owned());
    let repository =
        name(2).and_then(|name| Some(name.strip_prefix("models--")?.replacen("--", "/", 1)));
    match repository.filter(|_| name(1).as_deref() == Some("snapshots")) {
        Some(repository) if !fleetune_model::has_weights(path)? => {
            Err(Failure::new("hub", format!("{}: its weights are not downloaded", path.display()))
                .hint(format!("name the model as {repository}, which downloads them")))
        }
        _ => Ok(()),
    }
}

fn request(file: &RemoteFile) -> HubRequest {
    HubRequest {
        repository: file.repo.to_string(),
        commit: file.commit.clone(),
        file: file.name.clone(),
        bytes: file.bytes,
        digest: file.digest.as_str().to_owned(),
        upload: String::new(),
    }
}

/// Where a file of the hub is after [`deliver`].
pub(super) enum Delivered {
    Coordinator(BlobHash),
    /// The coordinator could not download it, so it must be uploaded.
    Here(PathBuf),
}

/// Waits until the coordinator has downloaded a file, or else downloads it to this machine.
pub(super) async fn deliver(
    client: &Client,
    file: &RemoteFile,
    output: &Output,
) -> Result<Delivered, Failure> {
    let title = sanitize_line(&format!("the coordinator downloads {}", file.name));
    let (mut progress, mut pauses) = (None, Pauses::new());
    let state = loop {
        match client.fetch_from_hub(request(file)).await {
            Ok(HubFileState::Coming { bytes_done }) => {
                progress
                    .get_or_insert_with(|| Progress::bytes(output, &title))
                    .at(bytes_done, file.bytes, "");
                pauses.sleep().await;
            }
            state => break state,
        }
    };
    progress.iter().for_each(Progress::clear);
    match state {
        Ok(HubFileState::Stored(blob)) => return Ok(Delivered::Coordinator(blob)),
        Ok(HubFileState::Refused(why)) => note_detour(output, &why),
        Ok(_) => note_detour(output, "it has no hub any more"),
        Err(error) => return Err(error.into()),
    }
    with_hub(output, |hub, shown| hub.file(file, shown)).map(Delivered::Here)
}
