//! Weights that an evaluation job measures.

use std::path::{Path, PathBuf};

use fleetune_data::chat::tokenizer::image_format::vision_in;
use fleetune_data::chat::tokenizer::prompt_file::complete_prompting;
use fleetune_data::sources::images::prompting_over;
use fleetune_data::{PROMPTING_FILE, saved_prompting};
use fleetune_estimate::eval_job::MeasuredWeights;
use fleetune_proto::Client;
use fleetune_shared::job::name_of_work;
use fleetune_shared::model_spec::packed::blocks::has_packed_weights;
use fleetune_shared::recipe::{Prompting, Quantization};
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::stored::prompting::unsaved_prompting;
use fleetune_shared::vision::{ImageProcessor, Vision};
use fleetune_shared::{ArtifactKind, Device, Input, InputRole, ModelSpec};
use serde_json::json;

use super::request::EvalWeights;
use super::stored::fetch;
use crate::Failure;
use crate::commands::inference::storage::unless_packed;
use crate::commands::options::storage::StorageArg;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{JobWeights, scratch_folder};
use crate::recipe::{InputFile, ModelForJob, OwnTools, TextReading, TrainedBase, version_in};

pub(super) enum Subject {
    /// A result or a checkpoint that the fleet stores.
    Stored(Box<JobWeights>),
    /// Any other model or adapter.
    Named(Box<NamedModel>),
}

pub(super) struct NamedModel {
    name: String,
    model: ModelForJob,
    spec: ModelSpec,
    /// `None` for the usual storage of its files.
    quantization: Option<Quantization>,
    may_stream: bool,
    /// Way in which its training has read plain text, or why that is not known.
    text: Result<TextReading, String>,
    tools: Option<OwnTools>,
}

impl Subject {
    /// Finds a folder, a GGUF file, a name of the hub, a registered version or `base:JOB`. It starts runtimes of its own.
    pub(super) fn of_name(
        context: &Context,
        name: &str,
        storage: Option<StorageArg>,
    ) -> Result<Self, Failure> {
        let version = block_on_to_the_end(version_in(context, Path::new(""), name))?;
        // The name of the job records the version.
        let name = &version.map_or_else(|| name.to_owned(), |it| it.id.to_string());
        let model = block_on_to_the_end(Box::pin(ModelForJob::find(context, name)))?;
        let spec = fleetune_model::spec_of(&model.base.path)?;
        let is_needed = storage.is_none_or(|it| it == StorageArg::AsTrained);
        let (text, trained) = match TrainedBase::of_name(context, Path::new(name)) {
            Ok(trained) => (Ok(trained.text), trained),
            Err(Failure::Error(why)) if !is_needed => {
                (Err(why.message.clone()), TrainedBase::unknown(context, name, &why.message))
            }
            Err(other) => return Err(TrainedBase::without_storage(name, other)),
        };
        let asked = storage.unwrap_or(StorageArg::AsTrained).on(Device::Cuda, trained.storage);
        let quantization =
            unless_packed(asked, has_packed_weights(&spec), |it| context.output.note(it));
        let path = model.adapter.as_deref().unwrap_or(&model.base.path);
        let tools = block_on_to_the_end(Box::pin(OwnTools::find(
            context,
            Path::new(""),
            name,
            Some(path),
        )))?;
        let (name, TrainedBase { may_stream, .. }) = (name.into(), trained);
        Ok(Self::Named(Box::new(NamedModel {
            name,
            model,
            spec,
            quantization,
            may_stream,
            text,
            tools,
        })))
    }

    pub(super) fn stored(&self) -> Option<&JobWeights> {
        match self {
            Self::Stored(weights) => Some(weights),
            Self::Named(_) => None,
        }
    }

    /// Returns the name by which commands take it.
    pub(super) fn reference(&self) -> String {
        match self {
            Self::Stored(weights) => weights.reference(),
            Self::Named(it) => it.name.clone(),
        }
    }

    pub(super) fn name_of_job(&self) -> String {
        match self {
            Self::Stored(weights) => weights.name_of_work("evaluation"),
            Self::Named(it) => {
                // Other users see the name, so it has no path.
                let name = Path::new(&it.name).file_name().unwrap_or_default().to_string_lossy();
                name_of_work("evaluation", &name)
            }
        }
    }

    fn is_adapter(&self) -> bool {
        match self {
            Self::Stored(weights) => weights.artifact.kind == ArtifactKind::Adapter,
            Self::Named(it) => it.model.adapter.is_some(),
        }
    }

    /// Returns the subject as the weights of a job, without a tower.
    pub(super) fn weights(&self) -> Result<EvalWeights, Failure> {
        let (measured, files) = match self {
            Self::Stored(it) => (MeasuredWeights::of_job(&it.job, &it.artifact), Vec::new()),
            Self::Named(it) => {
                let mut files = InputFile::of_model(&it.model.base)?;
                if let Some(folder) = &it.model.adapter {
                    files.extend(InputFile::of_adapter(folder)?);
                }
                let measured = MeasuredWeights {
                    quantization: it.quantization,
                    may_stream: it.may_stream,
                    ..MeasuredWeights::of_model(it.spec.clone())
                };
                (measured, files)
            }
        };
        Ok(EvalWeights { measured, files, is_adapter: self.is_adapter(), scorer_inputs: None })
    }

    /// Returns how it was asked in training, and the file with that format in `scratch` if the weights lack it.
    pub(super) async fn prompting(
        &self,
        client: &Client,
        scratch: &Path,
    ) -> Result<(Prompting, Option<InputFile>), Failure> {
        let JobWeights { job, artifact, .. } = match self {
            Self::Stored(weights) => &**weights,
            Self::Named(it) => {
                let ModelForJob { base, adapter } = &it.model;
                return Ok((
                    prompting_over(Prompting::default(), &base.path, adapter.as_deref())?,
                    None,
                ));
            }
        };
        let Some(prompting) = unsaved_prompting(artifact, &job.recipe_json, &job.inputs)? else {
            fetch(client, artifact.file(PROMPTING_FILE), scratch).await?;
            complete_prompting(scratch, artifact.file(TRAINED_PROMPTS_FILE).is_some())?;
            return Ok((saved_prompting(scratch)?, None));
        };
        let path: PathBuf = scratch.join(PROMPTING_FILE);
        std::fs::write(&path, json!(prompting).to_string())
            .map_err(|it| Failure::io(&path, &it))?;
        Ok((prompting, Some(InputFile::new(artifact.input_role(), path, None)?)))
    }

    /// Returns the tools of its training.
    pub(super) async fn own_tools(&self, client: &Client) -> Result<Option<OwnTools>, Failure> {
        match self {
            Self::Stored(weights) => OwnTools::of_job(client, weights).await,
            Self::Named(it) => Ok(it.tools.clone()),
        }
    }

    /// Returns how its training has read plain text.
    pub(super) async fn text_reading(&self, client: &Client) -> Result<TextReading, Failure> {
        match self {
            Self::Stored(weights) => Ok(TrainedBase::of_job(client, &weights.job).await?.text),
            Self::Named(it) => it
                .text
                .clone()
                .map_err(|why| TrainedBase::without_text(&it.name, Failure::new("input", why))),
        }
    }

    /// Returns its tower, with the settings for images that it has saved.
    pub(super) async fn vision(&self, client: &Client) -> Result<Vision, Failure> {
        if let Self::Named(it) = self {
            return Ok(vision_in(&it.model.base.path, it.model.adapter.as_deref())?);
        }
        let (model, adapter) = (scratch_folder()?, scratch_folder()?);
        for Input { role, file } in &self.weights()?.measured.stored {
            let name = file.name.as_str();
            let folder = match role {
                InputRole::Model => model.path(),
                InputRole::Adapter => adapter.path(),
                InputRole::Data | InputRole::Reward => continue,
            };
            if name == "config.json" || ImageProcessor::FILES.contains(&name) {
                fetch(client, Some(file), folder).await?;
            }
        }
        Ok(vision_in(model.path(), Some(adapter.path()))?)
    }
}
