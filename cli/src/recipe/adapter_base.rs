//! Base model of an adapter, for commands and recipes that name only the adapter.
//!
//! A job or a registered version knows the files of its base by their hashes, and `adapters pull` records them. Any other
//! adapter has only the name in its configuration.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use fleetune_card::{ModelCard, Source};
use fleetune_hub::ModelFiles;
use fleetune_model::adapter;
use fleetune_shared::inputs::JobInputs;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::registry::{ModelRef, ModelVersion, is_tensor_file, names_stored_weights};
use fleetune_shared::{ArtifactKind, BlobHash, InputSlot, JobRef};

use super::base_files::{announce_download, local_copy, stored_base};
use super::folders::{is_there, path_in};
use super::hub_model::{ModelSource, require_weights_of_snapshot};
use super::names::{
    fetch_weights, is_hub_adapter, name_on_hub, path_of, result_in, source_of, source_of_version,
    version_in,
};
use super::of_job::recipe_of;
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{JobWeights, PullRecord, Selector, Version, base_files, version_of_base};
use crate::model_card::{card_of_version, read_card};
use crate::output::sanitize_line;

/// Base model of a command.
pub(crate) struct BaseModel {
    pub(crate) path: PathBuf,
    /// Name of the adapter, also if the user gave it as the model.
    pub(crate) adapter: Option<PathBuf>,
}

impl BaseModel {
    /// Finds the base for a model and an adapter, of which one may be missing. A model that is an
    /// adapter stands for its base with it.
    pub(crate) fn of(
        context: &Context,
        model: Option<&Path>,
        adapter: Option<&Path>,
    ) -> Result<Self, Failure> {
        block_on_to_the_end(async {
            let missing = || Failure::usage("no model or adapter is named");
            let name = model.or(adapter).ok_or_else(missing)?;
            let files = if model.is_some() { ModelFiles::Either } else { ModelFiles::Adapter };
            let text = name.to_string_lossy();
            let named = Named::find(context, Path::new(""), &text, files).await?;
            if model.is_some() && !named.is_adapter() {
                let path = named.into_path(context).await?;
                return Ok(Self { path, adapter: adapter.map(Into::into) });
            }
            if model.is_some() && adapter.is_some() {
                let message =
                    format!("`{text}` is an adapter, expected the base of other adapters");
                return Err(
                    Failure::usage(&message).hint("name only the adapters; they record their base")
                );
            }
            let (_, base) = named.base(context, Path::new(""), ModelFiles::All).await?;
            Ok(Self { path: base.path, adapter: Some(name.into()) })
        })
    }
}

/// Returns the local path of the base of the adapter that the command line names.
pub(crate) fn base_path(context: &Context, adapter: &Path) -> Result<PathBuf, Failure> {
    Ok(BaseModel::of(context, None, Some(adapter))?.path)
}

/// Model or adapter of the command line. Its name is resolved once, since a newer job can take it.
pub(crate) struct NamedWeights(Named);

impl NamedWeights {
    /// Downloads the weights unless this machine has them, and also returns their path.
    pub(crate) fn fetch(context: &Context, name: &Path) -> Result<(Self, PathBuf), Failure> {
        block_on_to_the_end(async {
            let name = name.to_string_lossy();
            let named = Named::find(context, Path::new(""), &name, ModelFiles::Either).await?;
            let path = match &named {
                Named::Local(path) => path.clone(),
                stored => stored.clone().into_path(context).await?,
            };
            Ok((Self(named), path))
        })
    }

    /// Returns the local path of an adapter's base, which is downloaded if necessary.
    pub(crate) fn base_of_adapter(&self, context: &Context) -> Result<PathBuf, Failure> {
        let (_, base) = block_on_to_the_end(self.0.base(context, Path::new(""), ModelFiles::All))?;
        Ok(base.path)
    }

    /// Returns the base of a merge job, if this machine has a copy. Downloads nothing.
    pub(crate) fn local_base_of_merge(
        &self,
        context: &Context,
    ) -> Result<Option<PathBuf>, Failure> {
        let Named::Job(merge) = &self.0 else { return Ok(None) };
        block_on_to_the_end(async {
            let client = context.client()?;
            // The adapter's recipe has the name under which this machine may have a copy.
            let parents = merge.job.lineage.as_ref().map_or(&[][..], |it| &it.parents);
            let training = client.readable_jobs(parents).await?.pop();
            let recipe = training.map(|it| RecipeKeys::read(&it.recipe_json)).transpose()?;
            let name = recipe.and_then(|it| it.model_name_or_path);
            let places = Vec::from_iter(name.as_ref().map(|it| path_in(Path::new(""), it)));
            local_copy(&base_files(&merge.job), &name.unwrap_or_default(), &places)
        })
    }
}

/// Model that a job is to read. Weights that the coordinator has or can download stay there.
pub(crate) struct ModelForJob {
    pub(crate) base: ModelSource,
    /// Folder of the adapter, if the name was that of one.
    pub(crate) adapter: Option<PathBuf>,
}

impl ModelForJob {
    /// Finds the model or adapter that a name on the command line stands for.
    pub(crate) async fn find(context: &Context, name: &str) -> Result<Self, Failure> {
        let (here, files) = (Path::new(""), ModelFiles::ListedWeights);
        if let Some(base) = base_of_job(context, here, name, files).await? {
            return Ok(Self { base, adapter: None });
        }
        if !names_adapter(context, name).await? {
            return Ok(Self { base: source_of(context, here, name, files).await?, adapter: None });
        }
        let folder = path_of(context, here, name, ModelFiles::Adapter).await?;
        let (_, base) = match version_in(context, here, name).await? {
            Some(version) => base_of_version(context, here, &version, files).await?,
            None => base_of_folder(context, here, &folder, files).await?,
        };
        Ok(Self { base, adapter: Some(folder) })
    }
}

/// Returns `files` of the model that a job started from, for a name such as `base:7` that is no path
/// from `folder`.
async fn base_of_job(
    context: &Context,
    folder: &Path,
    name: &str,
    files: ModelFiles,
) -> Result<Option<ModelSource>, Failure> {
    let (job, of_model) = (JobRef::of_base(name), ModelRef::of_base(name));
    if (job.is_none() && of_model.is_none()) || is_there(&path_in(folder, name)) {
        return Ok(None);
    }
    let client = context.client()?;
    if let Some(version) = Box::pin(version_of_base(&client, name)).await? {
        return Ok(Some(base_of_version(context, folder, &version, files).await?.1));
    }
    let Some(job) = job else { return Ok(None) };
    let job = client.job(Selector::of_result(job).resolve_one(&client).await?).await?;
    let name = recipe_of(&job)?.model_name_or_path.unwrap_or_default();
    let places = [path_in(folder, &name)];
    stored_base(context, &base_files(&job), &name, &places, files).await.map(Some)
}

/// Returns the name and `files` of the base of a version's adapter.
async fn base_of_version(
    context: &Context,
    folder: &Path,
    version: &Version,
    files: ModelFiles,
) -> Result<(String, ModelSource), Failure> {
    let ModelVersion { weights, base_name, .. } = &version.version;
    let refused = |why| Failure::new("refused", why).hint("name it as the model");
    version.version.require_base(&version.id).map_err(refused)?;
    let places = [path_in(folder, base_name)];
    let base = stored_base(context, &weights.model_files, base_name, &places, files).await?;
    Ok((base_name.clone(), base))
}

/// Returns whether a name on the command line is that of an adapter. Downloads no file.
pub(crate) async fn names_adapter(context: &Context, name: &str) -> Result<bool, Failure> {
    let here = Path::new("");
    let is_stored = result_in(here, name)?.is_some() || ModelRef::prefixed(name).is_some();
    if !is_stored && !is_there(&path_in(here, name)) {
        return is_hub_adapter(&context.output, here, name);
    }
    Ok(Named::find(context, here, name, ModelFiles::Either).await?.is_adapter())
}

/// Returns whether a recipe sets or sweeps its model.
pub(super) fn names_model(recipe: &RecipeKeys) -> bool {
    recipe.model_name_or_path.is_some() || recipe.swept("model_name_or_path").is_some()
}

/// Gives a recipe without a model the base of its initial `adapters`, and returns `files` of that base.
/// `folder` is the recipe's.
pub(super) async fn inherit_base(
    context: &Context,
    folder: &Path,
    (recipe, adapters): (&mut RecipeKeys, &BTreeSet<String>),
    files: ModelFiles,
) -> Result<Option<ModelSource>, Failure> {
    let mut found = Vec::new();
    for name in adapters {
        found.push(Named::find(context, folder, name, ModelFiles::Adapter).await?);
    }
    let Some((first, others)) = found.split_first() else { return Ok(None) };
    let (name, mut base) = first.base(context, folder, files).await?;
    let place =
        |it: &ModelSource| it.path.canonicalize().map_err(|error| Failure::io(&it.path, &error));
    for other in others {
        let has_base = match first.base_tensors().zip(other.base_tensors()) {
            Some((own, tensors)) => own == tensors,
            None => place(&Box::pin(other.base(context, folder, files)).await?.1)? == place(&base)?,
        };
        if !has_base {
            return Err(Failure::new("recipe", "the values of `init_adapter` have different bases")
                .hint("run one sweep for each base, or set `model_name_or_path` if they are copies of one"));
        }
    }
    if base.commit.is_none() {
        base.commit = Box::pin(first.base_commit(context, &name)).await?;
    }
    recipe.model_name_or_path = Some(name);
    Ok(Some(base))
}

/// Returns whether a recipe's model is only the name under which the fleet knows the base of one of its
/// `adapters`, as in the printed recipe of a job that has inherited its base.
pub(super) async fn names_stored_base(
    context: &Context,
    folder: &Path,
    (recipe, adapters): (&RecipeKeys, &BTreeSet<String>),
) -> Result<bool, Failure> {
    let Some(model) = &recipe.model_name_or_path else { return Ok(false) };
    let is_found_otherwise = is_there(&path_in(folder, model))
        || names_stored_weights(model)
        || name_on_hub(folder, model).is_some();
    if is_found_otherwise || recipe.swept("model_name_or_path").is_some() {
        return Ok(false);
    }
    for name in adapters.iter().filter(|name| names_stored_weights(name)) {
        let recorded = match Named::find(context, folder, name, ModelFiles::Adapter).await? {
            Named::Job(weights) => recipe_of(&weights.job)?.model_name_or_path,
            Named::Version(it) => Some(it.version.base_name.clone()),
            Named::Local(_) => None,
        };
        if recorded.as_ref() == Some(model) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Model or adapter that a name refers to.
#[derive(Clone)]
enum Named {
    /// Weights of a job, which are not downloaded.
    Job(Box<JobWeights>),
    /// A registered version, which is not downloaded.
    Version(Version),
    Local(PathBuf),
}

impl Named {
    async fn find(
        context: &Context,
        folder: &Path,
        name: &str,
        files: ModelFiles,
    ) -> Result<Self, Failure> {
        if files != ModelFiles::Adapter
            && let Some(base) =
                Box::pin(base_of_job(context, folder, name, ModelFiles::All)).await?
        {
            return Ok(Self::Local(base.path));
        }
        if let Some(version) = version_in(context, folder, name).await? {
            return Ok(Self::Version(version));
        }
        Ok(match result_in(folder, name)? {
            Some(result) => Self::Job(Box::new(result.weights(&context.client()?, None).await?)),
            None => Self::Local(path_of(context, folder, name, files).await?),
        })
    }

    fn is_adapter(&self) -> bool {
        match self {
            Self::Job(weights) => weights.artifact.kind == ArtifactKind::Adapter,
            Self::Version(it) => it.version.weights.kind() == ArtifactKind::Adapter,
            Self::Local(path) => {
                path.join("adapter_config.json").exists() && !path.join("config.json").exists()
            }
        }
    }

    /// Returns the hashes of the tensors of an adapter's base; `None` unless the fleet knows them.
    fn base_tensors(&self) -> Option<BTreeSet<BlobHash>> {
        let files = match self {
            Self::Job(weights) => base_files(&weights.job),
            Self::Version(it) => it.version.weights.model_files.clone(),
            Self::Local(_) => return None,
        };
        let tensors = files.iter().filter(|file| is_tensor_file(file.name.as_str()));
        self.is_adapter().then(|| tensors.map(|file| file.blob).collect())
    }

    /// Returns the commit of the hub that is recorded for an adapter's base `name`.
    async fn base_commit(&self, context: &Context, name: &str) -> Result<Option<String>, Failure> {
        let card = match self {
            Self::Job(weights) => {
                let commit = JobInputs(&weights.job.inputs).commit(&InputSlot::Model, name);
                return Ok(commit.flatten().map(Into::into));
            }
            Self::Version(version) => card_of_version(&context.client()?, version).await?,
            Self::Local(adapter) => read_card(adapter)?,
        };
        let Some([base]) = card.as_ref().map(ModelCard::bases) else { return Ok(None) };
        let (recorded, commit) = base.name_and_revision();
        // A user may have named another base in the adapter's configuration.
        let is_same = recorded == Source::model(name).name_and_revision().0;
        Ok(commit.filter(|_| is_same).map(Into::into))
    }

    /// Returns the local path of a whole model, or of any weights of the fleet.
    async fn into_path(self, context: &Context) -> Result<PathBuf, Failure> {
        match self {
            Self::Job(weights) => {
                weights.announce(&context.output);
                announce_download(context, &weights.files())?;
                fetch_weights(&context.client()?, *weights, &context.output).await
            }
            Self::Version(version) => {
                Ok(Box::pin(source_of_version(context, &version, ModelFiles::All)).await?.path)
            }
            Self::Local(path) => require_weights_of_snapshot(&path).map(|()| path),
        }
    }

    /// Returns the name of an adapter's base and `files` of it. A relative name is looked up in
    /// `folder` first.
    async fn base(
        &self,
        context: &Context,
        folder: &Path,
        files: ModelFiles,
    ) -> Result<(String, ModelSource), Failure> {
        let (name, base) = match self {
            Self::Local(adapter) => base_of_folder(context, folder, adapter, files).await?,
            Self::Version(version) => base_of_version(context, folder, version, files).await?,
            Self::Job(weights) if self.is_adapter() => {
                let name = RecipeKeys::read(&weights.job.recipe_json)?.model_name_or_path;
                let name = name.unwrap_or_default();
                let (known, places) = (base_files(&weights.job), [path_in(folder, &name)]);
                let base = stored_base(context, &known, &name, &places, files).await?;
                (name, base)
            }
            Self::Job(weights) => {
                let id = weights.job.id;
                let message = format!("job {id} made a whole model, not an adapter");
                return Err(Failure::new("refused", message).hint("name it as the model"));
            }
        };
        context.output.note(&sanitize_line(&format!("the adapter's base is {name}")));
        Ok((name, base))
    }
}

/// Returns the paths that the base's `name` in a local adapter may mean, the one from `folder` first.
pub(super) fn places_of_base(
    folder: &Path,
    adapter: &Path,
    name: &str,
) -> Result<Vec<PathBuf>, Failure> {
    // The name is relative to a recipe, whose folder usually contains the adapter.
    let absolute = std::path::absolute(adapter).map_err(|error| Failure::io(adapter, &error))?;
    let folders = [folder].into_iter().chain(absolute.ancestors().skip(1));
    let mut places: Vec<_> = folders.map(|folder| path_in(folder, name)).collect();
    places.dedup();
    Ok(places)
}

async fn base_of_folder(
    context: &Context,
    folder: &Path,
    adapter: &Path,
    files: ModelFiles,
) -> Result<(String, ModelSource), Failure> {
    let name = adapter::config_of(adapter)?.base_model_name_or_path.unwrap_or_default();
    let unknown = |why: &str| {
        Failure::new("not_found", format!("{}: {why}", adapter.display()))
            .hint("name the base with --base or `model_name_or_path`")
    };
    if name.is_empty() {
        return Err(unknown("its adapter_config.json has no `base_model_name_or_path`"));
    }
    let places = places_of_base(folder, adapter, &name)?;
    let mut reasons = Vec::new();
    if let Some(record) = PullRecord::of_adapter(adapter)? {
        match stored_base(context, &record.base, &name, &places, files).await {
            Ok(base) => return Ok((name, base)),
            Err(Failure::Error(why)) => {
                reasons.push(format!("{}: {}", record.origin(), why.message));
            }
            Err(other) => return Err(other),
        }
    }
    let place = places.iter().find(|place| is_there(place));
    let named = place.map_or_else(|| name.clone(), |place| place.display().to_string());
    let here = if place.is_some() { Path::new("") } else { folder };
    let found = match source_of(context, here, &named, files).await {
        Ok(base) if is_there(&base.path) => match mismatch(adapter, &base.path)? {
            None => return Ok((name, base)),
            Some(why) => why,
        },
        Ok(_) => "there is no such file or folder".to_owned(),
        Err(Failure::Error(why)) => why.message,
        Err(other) => return Err(other),
    };
    match Box::pin(base_of_continued(context, folder, adapter, files)).await {
        Ok(Some(base)) => return Ok(base),
        Ok(None) => {}
        Err(Failure::Error(why)) => reasons.push(format!("its `init_adapter`: {}", why.message)),
        Err(other) => return Err(other),
    }
    reasons.insert(0, found);
    Err(unknown(&format!(
        "its base `{}` was not found: {}",
        name.escape_debug(),
        reasons.join("; ")
    )))
}

/// Returns the base of the registered version that the training of a local adapter began from, if any.
async fn base_of_continued(
    context: &Context,
    folder: &Path,
    adapter: &Path,
    files: ModelFiles,
) -> Result<Option<(String, ModelSource)>, Failure> {
    let card = read_card(adapter)?;
    let name = card.as_ref().and_then(|card| card.recipe().get("init_adapter")?.as_str());
    let Some(name) = name else { return Ok(None) };
    let Some(version) = version_in(context, folder, name).await? else { return Ok(None) };
    let (name, base) = base_of_version(context, folder, &version, files).await?;
    // A version of that name in another fleet can have another base.
    match mismatch(adapter, &base.path)? {
        None => Ok(Some((name, base))),
        Some(why) => Err(Failure::new("refused", format!("{}: {why}", version.id))),
    }
}

/// Returns the reason why `base` is not the adapter's. A model whose weights are not on this machine
/// is compared by the trainer.
fn mismatch(adapter: &Path, base: &Path) -> Result<Option<String>, Failure> {
    if !fleetune_model::has_weights(base)? {
        return Ok(None);
    }
    Ok(adapter::load(adapter)?.base_mismatch(base)?)
}
