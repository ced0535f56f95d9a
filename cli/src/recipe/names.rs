//! Models and adapters by name: a path, a model of the Hugging Face hub, or a result in the fleet.

use std::path::{Path, PathBuf};

use fleetune_hub::{Kind, ModelFiles, Name};
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::{Artifact, ArtifactKind, JobId, Weights};

use super::folders::{cache_folder, is_there, path_in};
use super::hub_model::{self, ModelSource};
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{JobWeights, Selector, best_job, parse_weights, pull};
use crate::output::Output;

/// Start of a name that refers to a job's result, such as `job:12` or `job:last`.
const JOB: &str = "job:";
/// Start of a name that refers to the result of a sweep's best trial, such as `sweep:tone`.
const SWEEP: &str = "sweep:";

/// Weights in the fleet, as a name refers to them. `@best` or `@latest` may end the name.
#[derive(Debug)]
pub(crate) struct ResultName {
    owner: Owner,
    pub(crate) choice: Option<Weights>,
}

#[derive(Debug)]
enum Owner {
    Job(Selector),
    BestOfSweep(String),
    /// A sweep if there is one of this name, or else a job.
    Either(String),
}

impl ResultName {
    /// Parses a name; `None` if it is of another kind.
    pub(crate) fn parse(name: &str) -> Option<Result<Self, Failure>> {
        let (rest, choice) = split_choice(name);
        if let Some(sweep) = rest.strip_prefix(SWEEP) {
            return Some(Ok(Self { owner: Owner::BestOfSweep(sweep.to_owned()), choice }));
        }
        let job = rest.strip_prefix(JOB)?;
        let job = match job.contains('@') {
            true => Err(format!("`{name}` names no weights, expected @best or @latest")),
            false => job.parse(),
        };
        let job = job.map_err(|why| Failure::usage(&why));
        Some(job.map(|job| Self { owner: Owner::Job(job), choice }))
    }

    /// Parses a name that may lack `job:` or `sweep:`. Numbers and `last` are jobs.
    pub(crate) fn parse_bare(name: &str) -> Result<Self, Failure> {
        if let Some(result) = Self::parse(name) {
            return result;
        }
        let (rest, choice) = split_choice(name);
        let owner = match rest == "last" || rest.bytes().all(|it| it.is_ascii_digit() || it == b'-')
        {
            true => Owner::Job(rest.parse().map_err(|why: String| Failure::usage(&why))?),
            false => Owner::Either(rest.to_owned()),
        };
        Ok(Self { owner, choice })
    }

    /// Asks the coordinator for the job that it names. `last` is a training or a merge.
    pub(crate) async fn job(self, client: &Client) -> Result<JobId, Failure> {
        match self.owner {
            Owner::Job(job) => job.resolve_model(client).await,
            Owner::BestOfSweep(_) | Owner::Either(_) => self.any_job(client).await,
        }
    }

    /// As [`Self::job`], where `last` may be a job of any kind.
    pub(crate) async fn any_job(self, client: &Client) -> Result<JobId, Failure> {
        match self.owner {
            Owner::Job(job) => job.resolve_one(client).await,
            Owner::BestOfSweep(name) => Ok(best_job(client, &client.sweep(&name).await?).await?.id),
            Owner::Either(name) => match (client.sweep(&name).await, name.parse::<Selector>()) {
                (Err(error), Ok(job)) if error.code == ErrorCode::NotFound => {
                    job.resolve_one(client).await
                }
                (sweep, _) => Ok(best_job(client, &sweep?).await?.id),
            },
        }
    }

    /// Asks the coordinator for the files of the model or adapter.
    pub(crate) async fn weights(self, client: &Client) -> Result<JobWeights, Failure> {
        let choice = self.choice;
        let id = self.job(client).await?;
        let weights = JobWeights::of(client, id, choice).await?;
        if weights.artifact.kind == ArtifactKind::Report {
            let message = format!("job {id} is an evaluation, and has no model or adapter");
            return Err(Failure::new("not_found", message).hint("name the job that it evaluated"));
        }
        Ok(weights)
    }
}

/// Splits `@best` or `@latest` from the end of a name.
pub(crate) fn split_choice(name: &str) -> (&str, Option<Weights>) {
    let chosen =
        name.rsplit_once('@').and_then(|(rest, end)| Some((rest, parse_weights(end).ok()?)));
    chosen.map_or((name, None), |(rest, choice)| (rest, Some(choice)))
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
        let weights = result.weights(&client).await?;
        weights.announce(&context.output);
        return Ok(fetch_weights(&client, weights, &context.output).await?.into());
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

/// Downloads a job's weights to the cache folder, unless they are there.
pub(crate) async fn fetch_weights(
    client: &Client,
    mut weights: JobWeights,
    output: &Output,
) -> Result<PathBuf, Failure> {
    let mut replaced = 0;
    loop {
        match fetch_result(client, &weights.files(), output).await {
            Err(why) => weights.follow_replacement(client, why, &mut replaced, output).await?,
            fetched => return fetched,
        }
    }
}

/// Downloads files to the cache folder, unless they are there.
pub(super) async fn fetch_result(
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
