//! A new version from its source, without anything that the other users of a fleet may not read.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleetune_card::ModelCard;
use fleetune_card::registered::{
    base_names, is_kept_in_version, validation_scores, without_other_hashes,
};
use fleetune_proto::routes::checks::check_model;
use fleetune_scheduler::documented_limits::INPUTS_PER_JOB_MAX;
use fleetune_scheduler::registry::disclosure::{private_base, refusal};
use fleetune_scheduler::registry::prompts::private_prompts;
use fleetune_scheduler::serving::model::{ModelOrigin, ServedModel};
use fleetune_scheduler::state::registry::Registry;
use fleetune_shared::abridge::{abridged, quoted};
use fleetune_shared::inputs::{TrainingTools, VersionTools};
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::model_files::PROMPTING;
use fleetune_shared::recipe::Prompting;
use fleetune_shared::recipe::asking::prompting_of_recipe;
use fleetune_shared::registry::{
    ModelFileSet, ModelRef, ModelVersion, UploadedModel, VersionOrigin, VersionSource,
    WITHHELD_PROMPTS, is_tensor_file,
};
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::view::JobView;
use fleetune_shared::{
    ArtifactFile, ArtifactKind, BlobHash, ByteSize, InputRole, JobId, JobRef, Recipe,
};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::{Caller, model_card, views};

/// Maximum size of a version's card as JSON.
pub const CARD_BYTES_MAX: usize = 2 << 20;
/// Characters that a version keeps of the names of its origin and its base.
const NAME_CHARS_MAX: usize = 200;
/// Most warnings of a card that the log stores, and the most characters of each. A check gives at most five.
const WARNINGS_MAX: usize = 5;
const WARNING_CHARS_MAX: usize = 500;
const CARD_FILE: &str = "card.json";

/// Version without its author, note and time.
pub(super) struct Draft {
    pub(super) version: ModelVersion,
    /// Contents of those of its files that the coordinator has made, and has yet to store.
    pub(super) new_blobs: Vec<(BlobHash, Vec<u8>)>,
}

impl Draft {
    /// Reads the source of a version, after a read barrier. Only the owner of a job, or an admin, may
    /// disclose its weights.
    pub(super) async fn of(
        coordinator: &Arc<Coordinator>,
        caller: &Caller,
        source: VersionSource,
    ) -> Result<Self, Error> {
        match source {
            VersionSource::Stored(name) => {
                Box::pin(Self::of_stored(coordinator, caller, &name)).await
            }
            VersionSource::Uploaded(model) => Self::of_upload(*model),
        }
    }

    /// Lets every user read the code of the tools. Only its owner, or an admin, may do so.
    pub(super) fn disclose_tools(&mut self, caller: &Caller) -> Result<(), Error> {
        let Some(tools) = &mut self.version.tools else {
            let why =
                "the fleet stores no code of tools for these weights, so none can be disclosed";
            return Err(Error::Invalid(why.into()));
        };
        if !tools.is_disclosed {
            caller.require_own(&tools.user, "the code of the tools", "disclose it")?;
        }
        tools.is_disclosed = true;
        Ok(())
    }

    async fn of_stored(
        coordinator: &Arc<Coordinator>,
        caller: &Caller,
        name: &str,
    ) -> Result<Self, Error> {
        if JobRef::of_base(name).is_some() || ModelRef::of_base(name).is_some() {
            let why = "is a base, expected a result; upload the base's files to register it";
            return Err(Error::Invalid(format!("{} {why}", quoted(name))));
        }
        let state = coordinator.state(Clone::clone);
        let model = ServedModel::find(&state, caller, name)
            .map_err(|why| Error::Unready(format!("{}: {why}", quoted(name))))?;
        let name = model.pinned_name(name);
        match model.origin.clone() {
            ModelOrigin::Job(id) => {
                caller.require_job(&state, id, "register its weights")?;
                let weights = model.into_files();
                if let Some(of_base) =
                    private_base(&state, id, &weights).filter(|_| !caller.is_admin())
                {
                    return Err(Error::Denied(refusal(&format!("job {id}"), of_base)));
                }
                Self::of_job(coordinator, caller, (id, name), weights).await
            }
            ModelOrigin::Version(id) => {
                let (_, copied) = Registry::of(&state).find(&id.into()).map_err(Error::Unready)?;
                let origin = VersionOrigin { name, user: None, ..copied.origin.clone() };
                Ok(Self {
                    version: ModelVersion { origin, ..copied.clone() },
                    new_blobs: Vec::new(),
                })
            }
        }
    }

    async fn of_job(
        coordinator: &Arc<Coordinator>,
        caller: &Caller,
        (id, name): (JobId, String),
        mut weights: ModelFileSet,
    ) -> Result<Self, Error> {
        let job = views::read_again(coordinator, caller, move |views| views.job(id)).await?;
        let job = job.ok_or(fleetune_scheduler::state::Refusal::UnknownJob(id))?;
        // The card also reads the marks of the scores, which a whole model does not pass on.
        let choice = name.parse::<JobRef>().ok().and_then(|it| it.weights());
        let of_model = job.weights(choice).filter(|_| weights.kind() == ArtifactKind::Model);
        let artifact = of_model.unwrap_or_else(|| weights.artifact());
        let card = model_card::card_for_all(coordinator, caller, &job, &artifact).await?;
        let origin = VersionOrigin { name, job: Some(id), user: Some(job.user.clone()) };
        let mut new_blobs = Vec::new();
        if let Some(format) = unsaved_prompting(&job, &weights)? {
            let is_adapter = weights.kind() == ArtifactKind::Adapter;
            let own =
                if is_adapter { &mut weights.adapter_files } else { &mut weights.model_files };
            own.push(new_file(PROMPTING, format.into_bytes(), &mut new_blobs));
        }
        let prompts =
            coordinator.state(|state| private_prompts(state, &job.user, &job.inputs, &weights));
        let mut draft = Self::new(weights, origin, base_names(&card), Some(card))?;
        draft.version.prompts = prompts;
        draft.version.tools = Box::pin(private_tools(coordinator, caller, job)).await?;
        draft.new_blobs.append(&mut new_blobs);
        Ok(draft)
    }

    fn of_upload(model: UploadedModel) -> Result<Self, Error> {
        let UploadedModel { name, base_name, weights, card } = model;
        check_model(&weights.model)?;
        if let Some(vision) = &weights.vision {
            vision.check().map_err(|why| Error::Invalid(format!("the vision tower: {why}")))?;
        }
        let card = card.map(serde_json::from_value::<ModelCard>).transpose();
        let card =
            card.map_err(|why| Error::Invalid(format!("the model card is invalid: {why}")))?;
        let base_name =
            card.as_ref().map(base_names).filter(|it| !it.is_empty()).unwrap_or(base_name);
        let origin = VersionOrigin { name: abridged(&name, NAME_CHARS_MAX), job: None, user: None };
        Self::new(weights, origin, base_name, card)
    }

    fn new(
        weights: ModelFileSet,
        origin: VersionOrigin,
        base_name: String,
        card: Option<ModelCard>,
    ) -> Result<Self, Error> {
        let mut new_blobs = Vec::new();
        let weights = ModelFileSet {
            model_files: kept_files(InputRole::Model, weights.model_files, &mut new_blobs)?,
            adapter_files: kept_files(InputRole::Adapter, weights.adapter_files, &mut new_blobs)?,
            quantization: weights.quantization.filter(|how| how.quantizes()),
            ..weights
        };
        let own = BTreeSet::from_iter(weights.files().map(|file| file.blob));
        let card = card.map(|card| without_other_hashes(card, &own));
        let validation = card.as_ref().map(validation_scores).unwrap_or_default();
        // The recipe of a later version ranks by a metric that this one cannot tell.
        let ranking = card.as_ref().and_then(|card| card.ranking().ok());
        let ranking = ranking.filter(|_| !validation.is_empty());
        let (main, goal) = ranking.map(|it| (MainScore::of_training(&it.metric), it.goal)).unzip();
        let warnings = card.iter().flat_map(ModelCard::warnings).take(WARNINGS_MAX);
        let warnings = warnings.map(|it| abridged(it, WARNING_CHARS_MAX)).collect();
        let text = card.map(|card| serde_json::json!(card).to_string());
        if let Some(bytes) = text.as_ref().map(String::len).filter(|it| *it > CARD_BYTES_MAX) {
            let why =
                format!("the model card has {bytes} bytes, expected at most {CARD_BYTES_MAX}");
            return Err(Error::LimitExceeded(why));
        }
        let version = ModelVersion {
            author: String::new(),
            created_ms: 0,
            note: String::new(),
            origin,
            base_name: abridged(&base_name, NAME_CHARS_MAX),
            weights,
            prompts: Vec::new(),
            tools: None,
            card: text.map(|text| new_file(CARD_FILE, text.into_bytes(), &mut new_blobs)),
            validation,
            main,
            goal,
            warnings,
            tests: Vec::new(),
        };
        Ok(Self { version, new_blobs })
    }
}

/// Returns the tools of a job, or of the training that it has merged, if the fleet has their files and the
/// caller owns them.
async fn private_tools(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    job: JobView,
) -> Result<Option<VersionTools>, Error> {
    let training = if job.kind() == JobKind::Merge {
        let parents = job.parents().to_vec();
        views::read_again(coordinator, caller, move |views| {
            JobView::merged_training(parents.iter().filter_map(|id| views.job(*id)))
        })
        .await?
    } else {
        Some(job).filter(|it| !it.recipe_json.is_empty())
    };
    let is_usable = |it: &JobView| it.files_removed_ms.is_none() && caller.owns(&it.user);
    let Some(training) = training.filter(is_usable) else { return Ok(None) };
    let unread = |why| Error::Invalid(format!("the recipe of job {}: {why}", training.id));
    let recipe = Recipe::read(&training.recipe_json).map_err(unread)?;
    let code = TrainingTools::of(&recipe, &training.inputs);
    Ok(code.map(|code| VersionTools { user: training.user.clone(), is_disclosed: false, code }))
}

/// Returns the prompt format of a job's recipe as JSON, if its weights are from version 0.3 or earlier,
/// which saved none.
fn unsaved_prompting(job: &JobView, weights: &ModelFileSet) -> Result<Option<String>, Error> {
    let is_saved = weights.own_files().iter().any(|file| file.name.as_str() == PROMPTING);
    if is_saved || job.recipe_json.is_empty() {
        return Ok(None);
    }
    let unread = |why| Error::Invalid(format!("the recipe of job {}: {why}", job.id));
    let prompting = prompting_of_recipe(&Recipe::read(&job.recipe_json).map_err(unread)?);
    Ok((prompting != Prompting::default()).then(|| serde_json::json!(prompting).to_string()))
}

/// Returns the files that a version keeps of its model or its adapter, sorted by name.
fn kept_files(
    role: InputRole,
    mut files: Vec<ArtifactFile>,
    new_blobs: &mut Vec<(BlobHash, Vec<u8>)>,
) -> Result<Vec<ArtifactFile>, Error> {
    let noun = if role == InputRole::Adapter { "adapter" } else { "model" };
    if role == InputRole::Adapter && files.is_empty() {
        return Ok(files);
    }
    files.retain(|file| is_kept_in_version(role, file.name.as_str()));
    files.sort_by(|a, b| a.name.cmp(&b.name));
    let fault = if !files.iter().any(|file| is_tensor_file(file.name.as_str())) {
        Some("no file of safetensors or GGUF".to_owned())
    } else if files.len() > INPUTS_PER_JOB_MAX {
        Some(format!("{} files, expected at most {INPUTS_PER_JOB_MAX}", files.len()))
    } else {
        let twice = files.windows(2).find(|pair| pair[0].name == pair[1].name);
        twice.map(|pair| format!("two files named `{}`", pair[0].name))
    };
    if let Some(fault) = fault {
        return Err(Error::Invalid(format!("the {noun} has {fault}")));
    }
    for file in files.iter_mut().filter(|file| file.name.as_str() == TRAINED_PROMPTS_FILE) {
        *file = new_file(TRAINED_PROMPTS_FILE, WITHHELD_PROMPTS.into(), new_blobs);
    }
    Ok(files)
}

fn new_file(
    name: &str,
    content: Vec<u8>,
    new_blobs: &mut Vec<(BlobHash, Vec<u8>)>,
) -> ArtifactFile {
    let file = ArtifactFile {
        name: name.to_owned().try_into().expect("the callers' names are valid"),
        blob: BlobHash(blake3::hash(&content).into()),
        bytes: ByteSize(content.len() as u64),
    };
    new_blobs.push((file.blob, content));
    file
}
