//! Models and adapters by name: a path, a model of the Hugging Face hub, or a result in the fleet.

use std::path::{Path, PathBuf};

use fleetune_hub::{Kind, ModelFiles, Name};
use fleetune_proto::Client;
use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::{Artifact, ArtifactKind, JobId};

use super::folders::{cache_folder, is_there, path_in};
use super::hub_model::{self, ModelSource};
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{Selector, best_job, pull, result_of};
use crate::output::Output;

/// Start of a name that refers to a job's result, such as `job:12` or `job:last`.
const JOB: &str = "job:";
/// Start of a name that refers to the result of a sweep's best trial, such as `sweep:tone`.
const SWEEP: &str = "sweep:";

/// Result in the fleet, as a name refers to it.
#[derive(Debug)]
pub(crate) enum ResultName {
    Job(Selector),
    BestOfSweep(String),
}

impl ResultName {
    /// Parses a name; `None` if it is of another kind.
    pub(crate) fn parse(name: &str) -> Option<Result<Self, Failure>> {
        if let Some(sweep) = name.strip_prefix(SWEEP) {
            return Some(Ok(Self::BestOfSweep(sweep.to_owned())));
        }
        let job = name.strip_prefix(JOB)?.parse();
        Some(job.map(Self::Job).map_err(|why: String| Failure::usage(&why)))
    }

    /// Asks the coordinator for the job that it names.
    pub(crate) async fn job(self, client: &Client) -> Result<JobId, Failure> {
        match self {
            Self::Job(job) => job.resolve_model(client).await,
            Self::BestOfSweep(name) => Ok(best_job(client, &client.sweep(&name).await?).await?.id),
        }
    }

    /// Asks the coordinator for the result's files.
    pub(crate) async fn artifact(self, client: &Client) -> Result<Artifact, Failure> {
        let id = self.job(client).await?;
        let (_, artifact) = result_of(client, id).await?;
        if artifact.kind == ArtifactKind::Report {
            let message = format!("job {id} is an evaluation, and has no model or adapter");
            return Err(Failure::new("not_found", message).hint("name the job that it evaluated"));
        }
        Ok(artifact)
    }
}

/// Finds the model or adapter of a name in `folder`. Downloads one of the hub, or a job's result.
pub(super) async fn source_of(
    context: &Context,
    folder: &Path,
    name: &str,
    files: ModelFiles,
) -> Result<ModelSource, Failure> {
    if let Some(result) = ResultName::parse(name).transpose()? {
        let client = context.client()?;
        let artifact = result.artifact(&client).await?;
        return Ok(fetch_result(&client, &artifact, &context.output).await?.into());
    }
    let path = path_in(folder, name);
    if let Some(name) = Name::parse(Kind::Model, name).filter(|_| !is_there(&path)) {
        return hub_model::download(context, &name, files).await;
    }
    if name.starts_with("https://") || name.starts_with("http://") {
        return Err(Failure::new("input", "a model or adapter is named by an address")
            .hint("name one of the hub as ORG/NAME, and another hub as HF_ENDPOINT"));
    }
    if matches!(files, ModelFiles::All | ModelFiles::ListedWeights) {
        hub_model::require_weights_of_snapshot(&path)?;
    }
    Ok(path.into())
}

/// Returns the local path of a model or adapter whose name is relative to `folder`, after
/// downloading `files` of it.
pub(crate) fn named_path(
    context: &Context,
    folder: &Path,
    name: &Path,
    files: ModelFiles,
) -> Result<PathBuf, Failure> {
    Ok(block_on_to_the_end(source_of(context, folder, &name.to_string_lossy(), files))?.path)
}

/// Returns the local path of a model that the command line names.
pub(crate) fn local_path(context: &Context, name: &Path) -> Result<PathBuf, Failure> {
    named_path(context, Path::new(""), name, ModelFiles::All)
}

/// Returns the local path of an adapter that the command line names.
pub(crate) fn adapter_path(context: &Context, name: &Path) -> Result<PathBuf, Failure> {
    block_on_to_the_end(fetch_adapter(context, name))
}

/// As [`adapter_path`], for a command that has a runtime.
pub(crate) async fn fetch_adapter(context: &Context, name: &Path) -> Result<PathBuf, Failure> {
    let name = name.to_string_lossy();
    Ok(source_of(context, Path::new(""), &name, ModelFiles::Adapter).await?.path)
}

/// Downloads a result to the cache folder, unless it is there.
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

/// Returns whether `folder` has all files of a result. A file appears only when it is verified.
pub(crate) fn is_fetched(artifact: &Artifact, folder: &Path) -> bool {
    artifact.files.iter().all(|file| folder.join(file.name.as_str()).is_file())
}

/// Returns a copy of a model with the additional tokens of a recipe. It is made once, in the cache
/// folder.
pub(super) fn with_tokens(
    model: &Path,
    recipe: &RecipeFile,
    output: &Output,
) -> Result<PathBuf, Failure> {
    let [plain, special] = [&recipe.add_tokens, &recipe.add_special_tokens]
        .map(|tokens| tokens.as_deref().unwrap_or_default());
    // The copy is made again if a file of the model changes.
    let mut hasher = blake3::Hasher::new();
    hasher.update(format!("{plain:?} {special:?}").as_bytes());
    for path in fleetune_model::files_of(model)? {
        let meta = std::fs::metadata(&path).map_err(|error| Failure::io(&path, &error))?;
        hasher.update(format!("{path:?} {} {:?}", meta.len(), meta.modified().ok()).as_bytes());
    }
    let hash = hasher.finalize().to_hex();
    let folder = cache_folder("added-tokens")?.join(&hash[..32]);
    if folder.exists() {
        return Ok(folder);
    }
    let count = plain.len() + special.len();
    output.note(&format!("adding {count} tokens to a copy of the model, {}", folder.display()));
    let new = folder.with_extension(format!("new-{}", std::process::id()));
    std::fs::create_dir_all(&new).map_err(|error| Failure::io(&new, &error))?;
    fleetune_convert::add_tokens(model, plain, special, &new)?;
    std::fs::rename(&new, &folder).map_err(|error| Failure::io(&folder, &error))?;
    Ok(folder)
}
