//! Models and adapters by name: a path, a model of the Hugging Face hub, a result in the fleet, or a
//! registered version.

use std::path::{Path, PathBuf};

use fleetune_convert::vocabulary::{SpareRows, add_tokens};
use fleetune_data::chat::tokenizer::prompt_file::has_prompt_hashes;
use fleetune_hub::{Kind, ModelFiles, Name};
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::registry::{ModelRef, ModelVersion, VersionDetails, number_prompt_files};
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::{ArtifactFile, ArtifactKind, FileName, JobId, JobRef};

use super::base_files::{announce_download, fetch_base, fetch_result, stored_base};
use super::folders::{cache_folder, create_whole, is_there, path_in};
use super::hub_model::{self, ModelSource, PUBLIC_PROMPTS_FILE};
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{
    JobWeights, Selector, Version, find_version, version_of_base, version_unless_job,
};
use crate::hub::with_hub;
use crate::output::Output;

/// Returns the result in the fleet that the name of a model or adapter stands for; `None` for a path
/// from `folder` or a name of the hub.
pub(crate) fn result_in(folder: &Path, name: &str) -> Result<Option<Selector>, Failure> {
    let found = JobRef::unless_path(name, || is_there(&path_in(folder, name)));
    Ok(found.transpose()?.map(Selector::of_result))
}

/// Returns the registered version that a name such as `model:qtype@prod` stands for; `None` for a path
/// from `folder` and for any other name.
pub(crate) async fn version_in(
    context: &Context,
    folder: &Path,
    name: &str,
) -> Result<Option<Version>, Failure> {
    match ModelRef::prefixed(name).filter(|_| !is_there(&path_in(folder, name))) {
        Some(reference) => find_version(&context.client()?, &reference?).await.map(Some),
        None => Ok(None),
    }
}

/// Returns the results that an argument names where the fleet does the work, as with `--fleet`; `None`
/// for a folder, a name of the hub or a registered version. A name without `job:` is a result if the user has one of that name, and else a model.
pub(crate) async fn result_named(
    context: &Context,
    name: &str,
) -> Result<Option<Selector>, Failure> {
    let is_of_registry = ModelRef::prefixed(name).is_some() || ModelRef::of_base(name).is_some();
    if is_of_registry && !Path::new(name).exists() {
        let client = context.client()?;
        if version_unless_job(&client, name)
            .await?
            .or(version_of_base(&client, name).await?)
            .is_some()
        {
            return Ok(None);
        }
    }
    let Ok(reference) = name.parse::<JobRef>() else {
        return result_in(Path::new(""), name);
    };
    let is_plain = reference.plain_name().is_some()
        && reference.weights().is_none()
        && reference.saved().is_none();
    let selector = Selector::of_result(reference);
    let may_be_model =
        name.contains('/') || Path::new(name).exists() || JobRef::of_base(name).is_some();
    if !(is_plain && may_be_model) {
        return Ok(Some(selector));
    }
    match selector.resolve_one(&context.client()?).await {
        Err(Failure::Error(why)) if why.code == ErrorCode::NotFound.as_str() => Ok(None),
        found => found.map(|_| Some(selector)),
    }
}

/// Returns the repository that a name stands for, unless it is a path from `folder`.
pub(crate) fn name_on_hub(folder: &Path, name: &str) -> Option<Name> {
    Name::parse(Kind::Model, name).filter(|_| !is_there(&path_in(folder, name)))
}

/// Returns whether a name in `folder` is that of an adapter of the hub. Downloads no file.
pub(super) fn is_hub_adapter(output: &Output, folder: &Path, name: &str) -> Result<bool, Failure> {
    let Some(name) = name_on_hub(folder, name) else { return Ok(false) };
    with_hub(output, |hub, shown| hub.is_adapter(&name, shown))
}

/// Returns whether an estimate needs no hub for this name. Of these names, the hub also has `gpt2`.
pub(crate) fn has_known_sizes(name: &str) -> bool {
    !name.contains(['/', ':']) && fleetune_estimate::known_config(name).is_some()
}

/// Finds the model or adapter of a name in `folder`. Downloads one of the hub or of the fleet.
pub(super) async fn source_of(
    context: &Context,
    folder: &Path,
    name: &str,
    files: ModelFiles,
) -> Result<ModelSource, Failure> {
    if let Some(version) = version_in(context, folder, name).await? {
        if files == ModelFiles::Adapter && version.version.weights.kind() == ArtifactKind::Model {
            return Err(whole_model(name));
        }
        return Box::pin(source_of_version(context, &version, files)).await;
    }
    if let Some(result) = result_in(folder, name)? {
        let client = context.client()?;
        let weights = result.weights(&client, None).await?;
        if files == ModelFiles::Adapter && weights.artifact.kind == ArtifactKind::Model {
            return Err(whole_model(name));
        }
        weights.announce(&context.output);
        // A checkpoint may be replaced before the new job holds its files.
        let is_final = weights.of_checkpoint().is_none();
        let skips_weights =
            files == ModelFiles::Configuration || (files == ModelFiles::ListedWeights && is_final);
        if skips_weights && weights.artifact.kind == ArtifactKind::Model {
            return fetch_base(context, &weights.files().files, files).await;
        }
        announce_download(context, &weights.files())?;
        return Ok(fetch_weights(&client, weights, &context.output).await?.into());
    }
    let path = path_in(folder, name);
    if let Some(name) = name_on_hub(folder, name) {
        return hub_model::download(context, &name, files).await;
    }
    if name.starts_with("https://") || name.starts_with("http://") {
        return Err(Failure::new("input", "a model or adapter cannot be named by a URL")
            .hint("name a model of the hub as ORG/NAME; HF_ENDPOINT selects another hub"));
    }
    if matches!(files, ModelFiles::All | ModelFiles::ListedWeights) {
        hub_model::require_weights_of_snapshot(&path)?;
    }
    Ok(path.into())
}

/// Returns the adapter of a version, or `files` of its whole model.
pub(crate) async fn source_of_version(
    context: &Context,
    version: &VersionDetails,
    files: ModelFiles,
) -> Result<ModelSource, Failure> {
    let ModelVersion { weights, origin, .. } = &version.version;
    let (client, mut own) = (context.client()?, weights.artifact());
    // The version withholds its prompts, but those who may read them have them on their own machines.
    let prompts = Box::pin(prompts_of_version(&client, &version.version)).await?;
    if let Some(withheld) = own.files.iter_mut().find(|it| it.name.as_str() == TRAINED_PROMPTS_FILE)
        && let Some((first, others)) = prompts.split_first()
    {
        let name = FileName::try_from(PUBLIC_PROMPTS_FILE.to_owned()).expect("the name is valid");
        let public = ArtifactFile { name, ..std::mem::replace(withheld, first.clone()) };
        own.files.push(public);
        own.files.extend_from_slice(others);
    }
    if own.kind == ArtifactKind::Model {
        return stored_base(context, &own.files, &origin.name, &[], files).await;
    }
    announce_download(context, &own)?;
    Ok(fetch_result(&client, &own, &context.output).await?.into())
}

/// Returns the files with hashes of a version's prompts that the user may read, as a folder names them.
pub(crate) async fn prompts_of_version(
    client: &Client,
    version: &ModelVersion,
) -> Result<Vec<ArtifactFile>, Failure> {
    let mut files = Vec::from_iter(trained_prompts_of(client, version.origin.job).await?);
    files.extend(version.prompts.iter().map(|it| it.file.clone()));
    files.dedup_by_key(|file| file.blob);
    number_prompt_files(&mut files);
    Ok(files)
}

/// Returns the hashes of the prompts that a job has trained on, if it still has them and the user may read it.
pub(crate) async fn trained_prompts_of(
    client: &Client,
    job: Option<JobId>,
) -> Result<Option<ArtifactFile>, Failure> {
    let job = client.readable_jobs(job.as_slice()).await?.pop();
    let stored =
        job.filter(|it| it.files_removed_ms.is_none()).and_then(|it| it.artifact.or(it.checkpoint));
    Ok(stored.and_then(|it| it.file(TRAINED_PROMPTS_FILE).cloned()))
}

/// Returns the error for a model in the place of an adapter.
pub(super) fn whole_model(name: &str) -> Failure {
    Failure::new("input", format!("`{name}` is a whole model, not an adapter"))
        .hint("name it as the only model, or as `model_name_or_path` in a recipe")
}

/// Returns the path of [`source_of`]. Refuses a missing one that may be meant as the name of a job.
pub(super) async fn path_of(
    context: &Context,
    folder: &Path,
    name: &str,
    files: ModelFiles,
) -> Result<PathBuf, Failure> {
    let path = source_of(context, folder, name, files).await?.path;
    let may_be_result =
        matches!(files, ModelFiles::Adapter | ModelFiles::Either) && !name.contains('/');
    match path.metadata() {
        Err(error) if may_be_result && !is_there(&path) => {
            Err(Failure::io(&path, &error).hint(missing_path_hint(name)))
        }
        _ => Ok(path),
    }
}

/// Returns how to name a result of the fleet. A `name` with a prefix of its own takes no second one.
fn missing_path_hint(name: &str) -> String {
    let name = if name.contains(':') { "NAME" } else { name };
    format!(
        "check the path; if you mean a result in the fleet, write `job:{name}`, `sweep:{name}` or \
         `model:{name}`"
    )
}

/// Returns the local path of a model or adapter whose name is relative to `folder`, after
/// downloading `files` of it.
pub(crate) fn named_path(
    context: &Context,
    folder: &Path,
    name: &Path,
    files: ModelFiles,
) -> Result<PathBuf, Failure> {
    block_on_to_the_end(path_of(context, folder, &name.to_string_lossy(), files))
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
    path_of(context, Path::new(""), &name, ModelFiles::Adapter).await
}

/// Downloads a job's weights to the cache folder, unless they are there.
pub(crate) async fn fetch_weights(
    client: &Client,
    mut weights: JobWeights,
    output: &Output,
) -> Result<PathBuf, Failure> {
    let fetch =
        |weights: JobWeights| async move { fetch_result(client, &weights.files(), output).await };
    weights.download(client, output, fetch).await
}

/// Returns a copy of a model with the additional tokens of a recipe. It is made once, in the cache
/// folder.
pub(super) fn with_tokens(
    model: &Path,
    recipe: &RecipeKeys,
    spare: SpareRows,
    output: &Output,
) -> Result<PathBuf, Failure> {
    let [plain, special] = [&recipe.add_tokens, &recipe.add_special_tokens]
        .map(|tokens| tokens.as_deref().unwrap_or_default());
    // The copy is made again if a file of the model changes.
    let mut hasher = blake3::Hasher::new();
    hasher.update(format!("{plain:?} {special:?}").as_bytes());
    // The copies of earlier releases have the other name.
    if spare == SpareRows::Replaced {
        hasher.update(b"with means in spare rows");
    }
    if has_prompt_hashes(model)? {
        hasher.update(b"with hashes of prompts");
    }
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
    output.note(&format!(
        "adding the new tokens ({count}) to a copy of the model in {}",
        folder.display()
    ));
    create_whole(&folder, |new| {
        add_tokens(model, (plain, special), spare, new)?;
        Ok(())
    })?;
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_puts_no_prefix_before_an_unknown_prefix() {
        assert!(missing_path_hint("tone").ends_with("`job:tone`, `sweep:tone` or `model:tone`"));
        assert!(
            missing_path_hint("tag:prod").ends_with("`job:NAME`, `sweep:NAME` or `model:NAME`")
        );
    }
}
