//! A folder or a model of the hub as the source of a version.

use std::path::Path;

use fleetune_card::Source;
use fleetune_card::registered::has_images;
use fleetune_data::chat::tokenizer::image_format::vision_in;
use fleetune_hub::ModelFiles;
use fleetune_proto::Client;
use fleetune_shared::registry::{ModelFileSet, UploadedModel, VersionSource};
use fleetune_shared::{Input, InputRole};
use serde_json::json;

use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::model_card::read_card;
use crate::output::Output;
use crate::recipe::{InputFile, ModelForJob, TrainedBase, named_path, store_all};

/// Files to register, wherever they are.
pub(super) struct Upload {
    /// The model without its files.
    model: UploadedModel,
    files: Vec<InputFile>,
}

impl Upload {
    /// Finds and checks the model or adapter `name`. It starts runtimes of its own.
    pub(super) fn find(
        context: &Context,
        name: &str,
        base: Option<&Path>,
    ) -> Result<Self, Failure> {
        let find = |name: &str| block_on_to_the_end(Box::pin(ModelForJob::find(context, name)));
        let ModelForJob { base: model, adapter } = match base {
            None => find(name)?,
            Some(base) => {
                let adapter =
                    named_path(context, Path::new(""), name.as_ref(), ModelFiles::Adapter)?;
                let ModelForJob { base: model, adapter: None } = find(&base.to_string_lossy())?
                else {
                    return Err(Failure::usage("--base names an adapter, expected a whole model"));
                };
                ModelForJob { base: model, adapter: Some(adapter) }
            }
        };
        let (spec, mut files) =
            (fleetune_model::spec_of(&model.path)?, InputFile::of_model(&model)?);
        let mut base_name = String::new();
        if let Some(folder) = &adapter {
            let loaded = fleetune_model::adapter::load(folder)?;
            let mismatch = if fleetune_model::has_weights(&model.path)? {
                loaded.base_mismatch(&model.path)?
            } else {
                loaded.configured_base_mismatch(&model.path)?
            };
            if let Some(why) = mismatch {
                return Err(
                    Failure::new("input", why).hint("name the adapter's own base with --base")
                );
            }
            let written = base.map(|it| it.display().to_string());
            let written = written.or_else(|| loaded.config().base_model_name_or_path.clone());
            base_name = public_name(&written.unwrap_or_default(), None);
            files.extend(InputFile::of_adapter(folder)?);
        }
        let folder = adapter.as_deref().unwrap_or(&model.path);
        let card = if folder.is_dir() { read_card(folder)? } else { None };
        let vision = card.as_ref().filter(|card| has_images(card));
        let vision = vision.map(|_| vision_in(&model.path, adapter.as_deref())).transpose()?;
        let weights = ModelFileSet {
            model_files: Vec::new(),
            adapter_files: Vec::new(),
            model: spec,
            quantization: TrainedBase::of_name(context, name.as_ref())?.storage,
            vision: vision.map(Box::new),
        };
        let name = public_name(name, model.commit.as_deref().filter(|_| adapter.is_none()));
        let card = card.map(|card| json!(card));
        Ok(Self { model: UploadedModel { name, base_name, weights, card }, files })
    }

    /// Returns the source for a dry run, with provisional hashes.
    pub(super) fn planned(&self) -> VersionSource {
        self.with_files(self.files.iter().map(InputFile::input).collect())
    }

    /// Brings the files to the coordinator, and returns the source with their hashes.
    pub(super) async fn stored(
        &self,
        client: &Client,
        output: &Output,
    ) -> Result<VersionSource, Failure> {
        Ok(self.with_files(store_all(client, &self.files, output).await?))
    }

    fn with_files(&self, inputs: Vec<Input>) -> VersionSource {
        let mut model = self.model.clone();
        for Input { role, file } in inputs {
            match role {
                InputRole::Adapter => model.weights.adapter_files.push(file),
                _ => model.weights.model_files.push(file),
            }
        }
        VersionSource::Uploaded(Box::new(model))
    }
}

/// Returns a name without the folders of this machine, and with the `commit` of a model of the hub.
fn public_name(name: &str, commit: Option<&str>) -> String {
    let source = if Path::new(name).exists() { Source::path(name) } else { Source::model(name) };
    let (name, revision) = source.name_and_revision();
    commit.or(revision).map_or_else(|| name.to_owned(), |commit| format!("{name}@{commit}"))
}
