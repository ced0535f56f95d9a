//! A recipe fitted to its model, with its memory estimate and input files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use fleetune_estimate::Sizer;
use fleetune_shared::recipe::{Online, RecipeFile};
use fleetune_shared::{
    ByteSize, DataFiles, Device, Estimate, JobSpec, ModelSpec, Recipe, TrainOrder,
};
use fleetune_train::TrainedPart;

use super::inputs::is_template;
use super::reward_models::Policy;
use super::{InputFile, ModelSource, RecipeOnDisk};
use crate::Failure;
use crate::fleet::training_job;
use crate::output::{Output, sanitize_line, trained_part};

/// A run that can start on this machine or be submitted.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedRecipe {
    pub(crate) recipe: Recipe,
    pub(crate) model: ModelSource,
    pub(crate) data: DataFiles,
    pub(crate) init_adapter: Option<PathBuf>,
    /// Names and folders of the reward models in the recipe's order, without those that a stage of
    /// a pipeline provides.
    reward_models: Vec<(String, PathBuf)>,
    pub(crate) spec: ModelSpec,
    template: Option<PathBuf>,
    /// `true` also if a stage of a pipeline provides the adapter.
    continues_adapter: bool,
}

impl ResolvedRecipe {
    /// Reads the model's configuration and finds the data files. Reads large files only to
    /// check reward models.
    pub(crate) fn new(disk: &RecipeOnDisk, recipe: Recipe) -> Result<Self, Failure> {
        let model = disk.source(&recipe.model);
        let spec = fleetune_model::spec_of(&model.path).map_err(|error| {
            let (failure, hint) =
                (Failure::from(error), "`model_name_or_path` is relative to the recipe's folder");
            let is_relative = Path::new(&recipe.model).is_relative();
            if is_relative && !model.path.exists() { failure.hint(hint) } else { failure }
        })?;
        let recipe = recipe.fit_model(&spec)?;
        fleetune_train::unsupported::refuse(&recipe)?;
        let data = disk.data.files(&recipe, disk.resumes)?;
        let init_adapter = recipe.init_adapter.as_ref().map(|path| disk.resolve(path));
        let template = recipe.data.chat_template_path.as_ref().map(|path| disk.resolve(path));
        let names = recipe.objective.online().into_iter().flat_map(Online::reward_models);
        let names = names.filter(|name| !disk.reward_models.provided.contains(*name));
        let reward_models: Vec<_> = names.map(|it| (it.to_owned(), disk.resolve(it))).collect();
        let mut rows = recipe.data.clone();
        rows.chat_template_path = template.as_ref().map(|path| path.to_string_lossy().into_owned());
        let adapter = init_adapter.as_deref();
        let policy =
            Policy { name: &recipe.model, path: &model.path, spec: &spec, adapter, data: rows };
        for (name, folder) in &reward_models {
            disk.reward_models.check(name, folder, &policy)?;
        }
        let continues_adapter = init_adapter.is_some() || disk.is_adapter_provided;
        Ok(Self {
            recipe,
            model,
            data,
            init_adapter,
            reward_models,
            spec,
            template,
            continues_adapter,
        })
    }

    /// Gives a recipe without a data type the default of `device`.
    pub(crate) fn for_device(self, device: Device) -> Result<Self, Failure> {
        Ok(Self { recipe: self.recipe.with_default_dtype(&self.spec, device)?, ..self })
    }

    /// Gives a recipe without a data type that of the run which it resumes.
    pub(crate) fn resuming(self, begun: &RecipeFile) -> Result<Self, Failure> {
        let (dtype, compute_dtype) = (begun.dtype, begun.compute_dtype);
        if self.recipe.file().names_dtype() {
            return Ok(self);
        }
        let file = RecipeFile { dtype, compute_dtype, ..self.recipe.file().clone() };
        Ok(Self { recipe: Recipe::try_from(file)?.fit_model(&self.spec)?, ..self })
    }

    /// Prints what the run will train. Only the trainer refuses an adapter to start from.
    pub(crate) fn announce(&self, output: &Output) {
        output.note(
            &match TrainedPart::of(&self.recipe, &self.spec, self.init_adapter.as_deref()) {
                Ok(part) => trained_part(&self.recipe, &self.spec, &part),
                Err(error) => {
                    sanitize_line(&format!("warning: cannot count the trained parameters: {error}"))
                }
            },
        );
    }

    /// Prints the warnings about names that the run's log will have too.
    pub(crate) fn warn_of_names(&self, output: &Output) {
        let part = TrainedPart::of(&self.recipe, &self.spec, self.init_adapter.as_deref());
        // `announce` and the trainer report an adapter that does not fit.
        let names = part.and_then(|part| part.unmatched_names(&self.recipe, &self.spec));
        for name in names.into_iter().flatten() {
            output.note(&sanitize_line(&format!("warning: {name}")));
        }
        let new = fleetune_shared::AdapterConfig::of(&self.recipe.method, &self.spec, "");
        let remarks = new.filter(|_| self.init_adapter.is_none()).map(|it| it.remarks(&self.spec));
        remarks.into_iter().flatten().flatten().for_each(|remark| output.note(&remark));
    }

    /// Estimates the memory of the run on `device`.
    pub(crate) fn estimate(&self, device: Device) -> Estimate {
        fleetune_estimate::estimate_training(&self.spec, &self.recipe, device)
    }

    /// Returns the estimator, which can also be used for other recipes.
    pub(crate) fn sizer(&self, device: Device) -> Sizer {
        Sizer::Fleetune { model: Box::new(self.spec.clone()), device }
    }

    /// Returns the memory that the run can use on `device`. With `gradient_checkpointing: auto`,
    /// this is more than it needs.
    pub(crate) fn useful(&self, device: Device) -> ByteSize {
        self.sizer(device).useful(&self.recipe)
    }

    /// Builds the engine's order for a run on this machine.
    pub(crate) fn order(&self, out: PathBuf, device: Device) -> Result<TrainOrder, Failure> {
        let mut recipe = self.recipe.clone();
        if let Some(template) = &self.template {
            let chat_template_path = Some(template.to_string_lossy().into_owned());
            let file = RecipeFile { chat_template_path, ..recipe.file().clone() };
            recipe = Recipe::try_from(file)?.fit_model(&self.spec)?;
        }
        Ok(TrainOrder {
            recipe,
            model: self.model.path.clone(),
            data: self.data.clone(),
            init_adapter: self.init_adapter.clone(),
            out,
            resume_from: None,
            device,
            memory_bytes_limit: None,
            memory_bytes_budget: None,
            pause_at: None,
            reward_models: self.reward_models.iter().map(|(_, folder)| folder.clone()).collect(),
        })
    }

    /// Returns every file that the run reads, in reading order.
    pub(crate) fn inputs(&self) -> Result<Vec<InputFile>, Failure> {
        let mut inputs = InputFile::of_model(&self.model)?;
        if let Some(template) = &self.template {
            if self.model.path.is_file() {
                return Err(InputFile::no_template_beside(&self.model.path.to_string_lossy()));
            }
            inputs.retain(|file| !is_template(file.role, &file.name));
            inputs.push(InputFile::of_template(template.clone())?);
            if self.continues_adapter {
                inputs.push(InputFile::of_template_for_adapter(template.clone())?);
            }
        }
        inputs.extend(InputFile::of_data(&self.data)?);
        if let Some(folder) = &self.init_adapter {
            inputs.extend(InputFile::of_adapter(folder)?);
        }
        // A recipe may name a reward model twice.
        for (name, folder) in self.reward_models.iter().collect::<BTreeSet<_>>() {
            inputs.extend(InputFile::of_reward_model(name, folder)?);
        }
        Ok(inputs)
    }

    /// Builds the job to submit. `inputs` are its uploaded files.
    pub(crate) fn job(&self, inputs: Vec<fleetune_shared::Input>) -> Result<JobSpec, Failure> {
        let mut recipe = self.recipe.clone();
        if self.template.is_some() {
            // The template is uploaded as a file of the model, see `inputs`.
            let file = RecipeFile { chat_template_path: None, ..recipe.file().clone() };
            recipe = Recipe::try_from(file)?.fit_model(&self.spec)?;
        }
        Ok(training_job(recipe, inputs, &self.spec))
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::{InputRole, Work};

    use super::*;

    const CONFIG: &str = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,"num_hidden_layers":2,
        "num_attention_heads":4,"vocab_size":512,"max_position_embeddings":512,"rms_norm_eps":1e-5}"#;

    /// Creates a folder with a recipe, a model without weights, and training rows in two folders.
    fn laid_out(recipe: &str) -> (tempfile::TempDir, RecipeOnDisk) {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("recipes/r.yaml", recipe);
        write("base/config.json", CONFIG);
        write("base/model.safetensors", "");
        write("base/chat_template.jinja", "own");
        write("base/additional_chat_templates/tool_use.jinja", "own");
        write("a/rows.jsonl", "{}");
        write("b/rows.jsonl", "{}");
        write("mine.jinja", "mine");
        let disk = RecipeOnDisk::read(&folder.path().join("recipes/r.yaml")).unwrap();
        (folder, disk)
    }

    fn planned(recipe: &str) -> (tempfile::TempDir, ResolvedRecipe) {
        let (folder, disk) = laid_out(recipe);
        let recipe = disk.recipe().unwrap();
        let planned = ResolvedRecipe::new(&disk, recipe).unwrap();
        (folder, planned)
    }

    #[test]
    fn inputs_of_a_run_are_stored_with_its_recipe_under_unique_names() {
        let (_folder, planned) = planned(
            "model_name_or_path: ../base\ndataset_name: [../a/rows.jsonl, ../b/rows.jsonl]",
        );
        let inputs = planned.inputs().unwrap();
        let names: Vec<_> = inputs.iter().map(|i| (i.role, i.name.as_str().to_owned())).collect();
        let model = |n: &str| (InputRole::Model, n.to_owned());
        let data = |n: &str| (InputRole::Data, n.to_owned());
        assert_eq!(
            names,
            [
                model("config.json"),
                model("model.safetensors"),
                model("chat_template.jinja"),
                model("additional_chat_templates/tool_use.jinja"),
                data("0/0/rows.jsonl"),
                data("1/0/rows.jsonl")
            ]
        );
    }

    #[test]
    fn a_template_of_ones_own_travels_in_place_of_the_models() {
        let (folder, planned) = planned(
            "model_name_or_path: ../base\ndataset_name: ../a/rows.jsonl\nchat_template_path: ../mine.jinja",
        );
        let inputs = planned.inputs().unwrap();
        let templates: Vec<_> =
            inputs.iter().filter(|i| i.name.as_str().ends_with(".jinja")).collect();
        assert_eq!(templates.len(), 1);
        assert_eq!(templates[0].name.as_str(), "chat_template.jinja");
        assert!(templates[0].path.ends_with("mine.jinja"));
        let Work::Train { recipe } = planned.job(Vec::new()).unwrap().work else { panic!() };
        assert_eq!(recipe.data.chat_template_path, None);
        let order = planned.order(folder.path().join("out"), Device::Cpu).unwrap();
        assert!(order.recipe.data.chat_template_path.unwrap().ends_with("mine.jinja"));
    }

    #[test]
    fn missing_data_file_error_names_the_base_folder() {
        let (_folder, disk) = laid_out("model_name_or_path: ../base\ndataset_name: rows.jsonl");
        let recipe = disk.recipe().unwrap();
        let Failure::Error(report) = ResolvedRecipe::new(&disk, recipe).unwrap_err() else {
            panic!()
        };
        assert!(report.message.contains("rows.jsonl"), "{}", report.message);
        assert!(report.hint.unwrap().contains("relative to the recipe"));
    }
}
