//! A changed recipe of an earlier job, with the stored files that it keeps and the new ones that it
//! needs.

use std::collections::BTreeSet;
use std::path::Path;

use fleetune_shared::recipe::{HeldOut, RecipeFile};
use fleetune_shared::view::JobView;
use fleetune_shared::{Input, InputRole, ModelSpec, Recipe, RewardModelName};

use super::folders::path_in;
use super::inputs::is_template;
use super::names::{source_of, with_tokens};
use super::{Changes, DataSets, InputFile, RewardModels};
use crate::Failure;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::output::sanitize_line;

const MODEL_KEYS: [&str; 3] = ["model_name_or_path", "add_tokens", "add_special_tokens"];
const TRAINING_KEYS: [&str; 3] = ["dataset_name", "dataset_split", "dataset_config"];
const HELD_OUT_KEYS: [&str; 3] = ["eval_dataset", "eval_dataset_split", "dataset_config"];

/// Run with the inputs of an earlier job, except those that changes name anew.
#[derive(Debug)]
pub(crate) struct ClonedRecipe {
    pub(crate) recipe: Recipe,
    pub(crate) model: ModelSpec,
    /// Inputs that the coordinator has.
    pub(crate) kept: Vec<Input>,
    /// Files to upload.
    pub(crate) added: Vec<InputFile>,
}

/// Returns the recipe with which a job trained, without the sweep of a trial.
pub(crate) fn recipe_of(job: &JobView) -> Result<RecipeFile, Failure> {
    if job.recipe_json.is_empty() {
        let (id, kind) = (job.id, &job.kind);
        let message = format!("job {id} is of the kind `{kind}` and has no recipe");
        return Err(Failure::new("refused", message).hint("name a job that trains"));
    }
    Ok(RecipeFile { sweep: None, ..RecipeFile::read(&job.recipe_json)? })
}

impl ClonedRecipe {
    /// Finds the inputs of `file`, which is the recipe of `job` after `changes`. Names that the
    /// changes touch are relative to the current folder.
    pub(crate) async fn new(
        context: &Context,
        job: &JobView,
        file: RecipeFile,
        changes: &Changes,
    ) -> Result<Self, Failure> {
        // The template is uploaded as a file of the model.
        let recipe = Recipe::try_from(RecipeFile { chat_template_path: None, ..file.clone() })?;
        let (model, kept) = (job.model.clone(), job.inputs.clone());
        let mut cloned = Self { recipe, model, kept, added: Vec::new() };
        if MODEL_KEYS.iter().any(|key| changes.touches(key)) {
            cloned.replace_model(context, changes).await?;
        }
        cloned.recipe = cloned.recipe.fit_model(&cloned.model)?;
        fleetune_train::unsupported::refuse(&cloned.recipe)?;
        if let Some(template) = &file.chat_template_path {
            cloned.replace_template(template)?;
        }
        cloned.replace_data(context, changes)?;
        cloned.replace_adapters(context, changes).await?;
        Ok(cloned)
    }

    async fn replace_model(&mut self, context: &Context, changes: &Changes) -> Result<(), Failure> {
        if !changes.touches("model_name_or_path") {
            let message =
                "the stored model has the tokens of the earlier job, and cannot get others";
            return Err(Failure::new("refused", message)
                .hint("name the model too, with --set model_name_or_path=NAME"));
        }
        let file = self.recipe.file();
        // Tokens are added to a copy of the weights on this machine.
        let files = if file.adds_tokens() { ModelFiles::All } else { ModelFiles::ListedWeights };
        let mut source = source_of(context, Path::new(""), &self.recipe.model, files).await?;
        if file.adds_tokens() {
            source.path = with_tokens(&source.path, file, &context.output)?;
        }
        self.model = fleetune_model::spec_of(&source.path)?;
        self.kept.retain(|input| input.role != InputRole::Model);
        self.added.extend(InputFile::of_model(&source)?);
        Ok(())
    }

    fn replace_template(&mut self, template: &str) -> Result<(), Failure> {
        self.kept.retain(|input| !is_template(input.role, &input.file.name));
        self.added.retain(|file| !is_template(file.role, &file.name));
        let roles = self.kept.iter().map(|it| it.role).chain(self.added.iter().map(|it| it.role));
        if roles.filter(|role| *role == InputRole::Model).count() == 1 {
            return Err(InputFile::no_template_beside(&self.recipe.model));
        }
        let path = path_in(Path::new(""), template);
        if self.recipe.init_adapter.is_some() {
            self.added.push(InputFile::of_template_for_adapter(path.clone())?);
        }
        self.added.push(InputFile::of_template(path)?);
        Ok(())
    }

    fn replace_data(&mut self, context: &Context, changes: &Changes) -> Result<(), Failure> {
        let touches = |keys: [&str; 3]| keys.iter().any(|key| changes.touches(key));
        let has_held_out = matches!(self.recipe.data.held_out, HeldOut::Sets(_));
        let (keeps_training, keeps_held_out) =
            (!touches(TRAINING_KEYS), has_held_out && !touches(HELD_OUT_KEYS));
        let keeps_tasks = self.recipe.evaluation.tasks.is_some() && !changes.touches("eval_tasks");
        self.kept.retain(|input| match input.file.name.as_str().split_once('/') {
            _ if input.role != InputRole::Data => true,
            Some(("eval", _)) => keeps_held_out,
            Some(("tasks", _)) => keeps_tasks,
            _ => keeps_training,
        });
        let mut missing = self.recipe.clone();
        if keeps_training {
            missing.data.paths.clear();
        }
        if keeps_tasks {
            missing.evaluation.tasks = None;
        }
        if keeps_held_out {
            missing.data.held_out = HeldOut::None;
        }
        let files = DataSets::new(Path::new(""), context.output).files(&missing, false);
        let files = files.map_err(|failure| {
            failure.hint("data that --set changes is read on this machine, from the current folder")
        })?;
        let added = InputFile::of_data(&files)?;
        // A new split is read under the earlier job's name, which may mean another file here.
        if !keeps_training && !changes.touches("dataset_name") {
            let names = sanitize_line(&self.recipe.data.paths.join(", "));
            context.output.note(&format!("reading {names} again, on this machine"));
        }
        self.added.extend(added);
        Ok(())
    }

    /// Replaces the initial adapter and the reward models.
    async fn replace_adapters(
        &mut self,
        context: &Context,
        changes: &Changes,
    ) -> Result<(), Failure> {
        let here = Path::new("");
        if changes.touches("init_adapter") {
            let continues = self.recipe.init_adapter.is_some();
            self.kept.retain(|it| {
                it.role != InputRole::Adapter || (continues && is_template(it.role, &it.file.name))
            });
            if let Some(name) = &self.recipe.init_adapter {
                let folder = source_of(context, here, name, ModelFiles::Adapter).await?.path;
                self.added.extend(InputFile::of_adapter(&folder)?);
            }
        }
        let mut used = BTreeSet::new();
        for name in RewardModels::names(self.recipe.file()) {
            let model = RewardModelName(&name);
            used.extend(RewardModelName::FILES.map(|file| model.input_name(file)));
            if !model.is_among(&self.kept) {
                let folder = RewardModels::fetch(context, here, &name).await?;
                self.added.extend(InputFile::of_reward_model(&name, &folder)?);
            }
        }
        self.kept.retain(|it| it.role != InputRole::Reward || used.contains(it.file.name.as_str()));
        Ok(())
    }
}
