//! A recipe as written, and where the files of its slots are: on disk, with an earlier job, or in the
//! result of a stage.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_convert::vocabulary::SpareRows;
use fleetune_data::Tokenizer;
use fleetune_import::imported::{Imported, import};
use fleetune_import::{Expected, Tool};
use fleetune_shared::model_spec::packed::blocks::dequantized_model;
use fleetune_shared::recipe::validate::tools::ToolKeys;
use fleetune_shared::recipe::{FinetuningTask as Task, RecipeKeys, read_values};
use fleetune_shared::registry::weight_names;
use fleetune_shared::{Derived, InputSlot, ModelSpec, Recipe};
use tokio::time::timeout;

use super::adapter_base::{inherit_base, names_model, names_stored_base};
use super::adapter_origin::recipe_of_adapter;
use super::folders::{is_there, path_in};
use super::inherited_tools::{InheritedTools, common_tools};
use super::judges::{judges_of, pin_judges};
use super::known_images::KnownImages;
use super::names::{has_known_sizes, name_on_hub, source_of, version_in, whole_model, with_tokens};
use super::own_tools::{Asker, OwnTools};
use super::quantized_training::{QuantizedTraining, always_inherits, leaves_storage_open};
use super::reward_commands::as_commands;
use super::tools::CodeSource;
use super::{Changes, DataSets, ModelSource, RecipeText, RewardModels, encoders};
use crate::Failure;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::output::{Mode, Output, sanitize_line};

/// Time to wait for the permissions of a fleet's agents.
const PERMISSIONS_WITHIN: Duration = Duration::from_secs(5);

/// A recipe and its folder.
#[derive(Debug)]
pub(crate) struct RecipeOnDisk {
    /// Folder that paths are relative to; empty for the current one.
    pub(crate) folder: PathBuf,
    pub(crate) file: RecipeKeys,
    /// Present if the file has keys of another tool.
    imported: Option<Imported>,
    /// Models and adapters that were downloaded, by the names in the recipe.
    fetched: HashMap<String, ModelSource>,
    /// Name by number of each version, by the name as written, which a caller may put back into `file`.
    versions: HashMap<String, String>,
    pub(crate) data: DataSets,
    pub(crate) reward_models: RewardModels,
    /// Whether the run continues from a checkpoint, which a release may have written.
    pub(crate) resumes: bool,
    /// Whether the run continues one that guessed the encodings of its files.
    pub(super) keeps_guess: bool,
    /// Start of added tokens. A resumed run keeps the one that it began with.
    pub(crate) spare_rows: SpareRows,
    /// Folders that stand in for the results of earlier stages, by the names in the recipe.
    pub(crate) provided: HashMap<String, PathBuf>,
    /// Base of the earlier stage whose adapter the recipe continues, if it named no model itself.
    stage_base: Option<ModelSource>,
    /// That stage, if it quantises its base.
    stage_training: Option<QuantizedTraining>,
    /// Inputs and model of the job that the recipe comes from.
    pub(super) earlier: Option<(Derived, ModelSpec)>,
    pub(super) images: KnownImages,
    pub(super) tools: InheritedTools,
    output: Output,
}

/// Source of the files of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Filler {
    /// This machine, after any download.
    Disk,
    EarlierJob,
    Stage,
}

impl RecipeOnDisk {
    /// Reads a recipe from a file, or from standard input for `-`. Without a name, it gets the name
    /// of its file.
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let source = RecipeText::read(path)?;
        let explained = |failure: Failure| match source.parse(read_values) {
            Ok(keys) if keys.get("stages").is_some() => {
                failure.hint("this is a pipeline, which `fleetune pipeline FILE` runs")
            }
            _ => failure,
        };
        let imported =
            source.parse(|text| import(text, &source.folder, Expected::Any)).map_err(explained)?;
        let mut file = match &imported {
            Some(imported) => {
                source.parse(|_| imported.require_all()).map_err(explained)?;
                imported.recipe.clone()
            }
            None => source.parse(RecipeKeys::read).map_err(explained)?,
        };
        let RecipeText { folder, stem, .. } = source;
        if file.name.is_none() {
            file.name = stem.map(|it| it.chars().filter(|c| !c.is_control()).take(100).collect());
        }
        Ok(Self::new(folder, file, imported))
    }

    fn new(folder: PathBuf, file: RecipeKeys, imported: Option<Imported>) -> Self {
        let data = DataSets::new(&folder, Output::new(Mode::Quiet));
        let reward_models = RewardModels::new(Output::new(Mode::Quiet));
        Self {
            folder,
            file,
            imported,
            fetched: HashMap::new(),
            versions: HashMap::new(),
            data,
            reward_models,
            resumes: false,
            keeps_guess: false,
            spare_rows: SpareRows::Replaced,
            provided: HashMap::new(),
            stage_base: None,
            stage_training: None,
            earlier: None,
            images: KnownImages::default(),
            tools: InheritedTools::default(),
            output: Output::new(Mode::Quiet),
        }
    }

    /// Gives a recipe that resumes a run the defaults of that run, unless it names its own.
    pub(crate) fn keep_defaults_of(&mut self, begun: &RecipeKeys) {
        self.file.keep_defaults_of(begun);
        self.keeps_guess = begun.guesses_encoding();
    }

    /// Wraps a recipe that was created in this process. Its paths are relative to the current
    /// folder.
    pub(crate) fn in_memory(file: RecipeKeys) -> Self {
        Self::in_folder(PathBuf::new(), file)
    }

    /// Wraps a recipe that is a part of another file in `folder`.
    pub(crate) fn in_folder(folder: PathBuf, file: RecipeKeys) -> Self {
        Self::new(folder, file, None)
    }

    /// Applies changes of the command line, whose paths are relative to the current folder.
    pub(crate) fn change(&mut self, changes: &Changes, output: &Output) -> Result<(), Failure> {
        self.file = match self.folder.as_os_str().is_empty() {
            true => changes.apply(&self.file)?,
            false => changes.with_absolute_paths()?.apply(&self.file)?,
        }
        .announced(output);
        Ok(())
    }

    /// Gives a recipe without a model the `base` of the stage whose adapter it continues. `name` is
    /// what the recipe of that stage calls it.
    pub(crate) fn inherit_stage_base(&mut self, name: &str, base: &ModelSource) {
        if !names_model(&self.file) {
            self.file.model_name_or_path = Some(name.to_owned());
            self.stage_base = Some(base.clone());
        }
    }

    /// Records the recipe of the stage whose adapter this one continues.
    pub(crate) fn continue_stage(&mut self, trained: RecipeKeys, output: &Output) {
        self.stage_training = QuantizedTraining::of(trained);
        if let Some(trained) = &self.stage_training {
            trained.pass_to_generation(&mut self.file, output);
        }
    }

    /// Returns whether the recipe sets or sweeps its tools.
    fn chooses_tools(&self) -> bool {
        let is_swept = |key: &str| self.file.swept(key).is_some();
        ToolKeys::of(&self.file).names_tools()
            || is_swept("tools")
            || is_swept("environment_factory")
    }

    /// Gives a recipe that names no tools the `own` ones of the weights that it starts from, or refuses it. A task
    /// without completions only passes them on to its result.
    pub(crate) fn continue_tools(
        &mut self,
        own: Option<OwnTools>,
        is_job: bool,
        output: &Output,
    ) -> Result<(), Failure> {
        let Some(own) = own.filter(|_| !self.chooses_tools()) else { return Ok(()) };
        if self.file.uses_tools_if_any() {
            let asker = if is_job { Asker::Recipe(&self.folder) } else { Asker::ThisMachine };
            if let CodeSource::Job(files) = own.code_for(asker)? {
                self.tools.files.clone_from(files);
            }
            let ToolKeys { tools, environment_factory, max_tool_calling_iterations } =
                own.keys.clone();
            let file = &mut self.file;
            (file.tools, file.environment_factory) = (tools, environment_factory);
            file.max_tool_calling_iterations =
                file.max_tool_calling_iterations.or(max_tool_calling_iterations);
            let text = format!("with the tools of {}; `tools: []` leaves them out", own.of);
            output.note(&sanitize_line(&text));
        } else if self.file.samples_without_tools() {
            let why = "was trained with tools, but PPO and online DPO sample without them";
            let message = sanitize_line(&format!("{} {why}", own.of));
            return Err(Failure::new("refused", message).hint(
                "set `task` to grpo or rloo, or set `tools: []` for a result without tools",
            ));
        } else if self.file.passes_tools_on() {
            self.tools.own = Some(own);
        }
        Ok(())
    }

    /// Applies [`Self::continue_tools`] to the weights that were fetched. [`Self::fetch`] does that for a job.
    pub(crate) async fn inherit_tools(
        &mut self,
        context: &Context,
        is_job: bool,
    ) -> Result<(), Failure> {
        let file = &self.file;
        if self.chooses_tools() || file.task == Some(Task::Loop) {
            return Ok(());
        }
        let names = if file.init_adapter.is_some() || file.swept("init_adapter").is_some() {
            self.names(&InputSlot::Adapter, file.init_adapter.as_ref())
        } else {
            self.names(&InputSlot::Model, file.model_name_or_path.as_ref())
        };
        let mut all = Vec::new();
        for name in names {
            let path = self.resolve(&name);
            all.push(Box::pin(OwnTools::find(context, &self.folder, &name, Some(&path))).await?);
        }
        self.continue_tools(common_tools(&all), is_job, &context.output)
    }

    /// Returns the training whose storage a run takes if it fits nowhere as written: that of its
    /// `init_adapter`, if it quantised the base and the recipe leaves that open. Follows [`Self::fetch`].
    pub(crate) async fn fallback_storage(
        &self,
        context: &Context,
    ) -> Result<Option<QuantizedTraining>, Failure> {
        if !leaves_storage_open(&self.file) {
            return Ok(None);
        }
        for name in self.names(&InputSlot::Adapter, self.file.init_adapter.as_ref()) {
            let folder = self.resolve(&name);
            match recipe_of_adapter(context, &self.folder, &name, &folder).await {
                // The weights are usable without their recipe.
                Err(Failure::Error(why)) => context.output.note(&sanitize_line(&format!(
                    "the quantisation of `init_adapter` is unknown: {}",
                    why.message
                ))),
                recipe => {
                    if let Some(trained) = recipe?.and_then(QuantizedTraining::of) {
                        return Ok(Some(trained));
                    }
                }
            }
        }
        Ok(self.stage_training.clone())
    }

    /// Gives the Python functions of another tool's config the form that the fleet's agents allow.
    pub(crate) async fn fit_rewards_to_fleet(&mut self, context: &Context) {
        let imported = self.imported.as_ref().filter(|it| it.tool != Tool::Fleetune);
        let translated = imported.and_then(|it| it.recipe.rewards.as_ref());
        let Some(rewards) = translated.filter(|it| Some(*it) == self.file.rewards.as_ref()) else {
            return;
        };
        if rewards.iter().all(|entry| entry.get("python").is_none()) {
            return;
        }
        // A dry run needs no coordinator, and a submission reports one that does not answer.
        let Ok(client) = context.client() else { return };
        let Ok(Ok(agents)) = timeout(PERMISSIONS_WITHIN, client.agents()).await else {
            return context.output.note(
                "the fleet did not list its agents, so the config's reward functions need an \
                 agent with --allow-reward-python",
            );
        };
        let allowed = Vec::from_iter(agents.into_iter().map(|agent| agent.offer.allowed_rewards));
        if let Some(commands) = as_commands(rewards, &allowed) {
            self.file.rewards = Some(commands);
            context.output.note(
                "no agent has --allow-reward-python, so the config's functions run as \
                 `python3 reward.py`, from the agent's own files",
            );
        }
    }

    /// Validates the recipe without its sweep.
    pub(crate) fn recipe(&self) -> Result<Recipe, Failure> {
        Ok(Recipe::try_from(self.file.clone().without_sweep())?)
    }

    /// Downloads the models, initial adapters and reward models, also those of a sweep, if they are
    /// on the hub or the result of a job. From here on, the choice of data files is shown.
    pub(crate) async fn fetch(
        &mut self,
        context: &Context,
        files: ModelFiles,
    ) -> Result<(), Failure> {
        if let Some(imported) = &self.imported {
            imported.notes().iter().for_each(|note| context.output.note(note));
        }
        // An estimate needs no fleet.
        if files != ModelFiles::Configuration {
            Box::pin(pin_judges(context, judges_of(&mut self.file))).await?;
        }
        Box::pin(self.pin_versions(context)).await?;
        self.data = DataSets::new(&self.folder, context.output);
        (self.output, self.reward_models.output) = (context.output, context.output);
        self.data.generated.clone_from(&self.provided);
        let sets = self.file.data_sets();
        for name in
            BTreeSet::from_iter(sets.iter().flat_map(|(slot, name)| self.names(slot, Some(name))))
        {
            Box::pin(self.data.fetch(context, &name)).await?;
        }
        let sweeps_tokens = ["add_tokens", "add_special_tokens"].map(|key| self.file.swept(key));
        let adds_tokens = self.file.adds_tokens() || sweeps_tokens.iter().any(Option::is_some);
        let is_job = files == ModelFiles::ListedWeights;
        // Tokens are added to a copy of the weights on this machine.
        let files =
            if adds_tokens && files == ModelFiles::ListedWeights { ModelFiles::All } else { files };
        let adapters = self.names(&InputSlot::Adapter, self.file.init_adapter.as_ref());
        let mut inherited = Box::pin(self.inherited_base(context, &adapters, files)).await?;
        for name in self.names(&InputSlot::Model, self.file.model_name_or_path.as_ref()) {
            let model = match inherited.take() {
                Some(base) => base,
                None if files == ModelFiles::Configuration && has_known_sizes(&name) => {
                    self.resolve(&name).into()
                }
                None => source_of(context, &self.folder, &name, files).await?,
            };
            self.fetched.insert(name, model);
        }
        for name in adapters {
            let adapter = source_of(context, &self.folder, &name, ModelFiles::Adapter).await?;
            let has = |file| is_there(&adapter.path.join(file));
            if has("config.json") && !has("adapter_config.json") {
                return Err(whole_model(&name));
            }
            if always_inherits(&self.file)
                && let Some(trained) =
                    recipe_of_adapter(context, &self.folder, &name, &adapter.path).await?
            {
                self.file.layer_offloading =
                    self.file.layer_offloading.or(trained.layer_offloading);
                if let Some(trained) = QuantizedTraining::of(trained) {
                    trained.pass_to_generation(&mut self.file, &context.output);
                }
            }
            self.fetched.insert(name, adapter);
        }
        if is_job {
            Box::pin(self.inherit_tools(context, true)).await?;
        }
        for name in encoders::names(&self.file) {
            let filler = self.filler(&InputSlot::RewardModel(name.clone()));
            if filler == Filler::Disk && files != ModelFiles::Configuration {
                let folder = encoders::fetch(&context.output, &self.folder, &name)?;
                self.fetched.insert(name, folder.into());
            }
        }
        for name in RewardModels::names(&self.file) {
            let filler = self.filler(&InputSlot::RewardModel(name.clone()));
            if filler == Filler::Disk {
                let folder =
                    RewardModels::fetch_needed(context, &self.folder, &name, files).await?;
                self.fetched.entry(name.clone()).or_insert_with(|| folder.into());
            }
            if filler != Filler::EarlierJob {
                let folder = self.resolve(&name);
                RewardModels::describe(&mut self.file, &name, &folder)?;
            }
        }
        Ok(())
    }

    /// Returns `files` of the base that the recipe takes from its initial `adapters`, or from their stage.
    async fn inherited_base(
        &mut self,
        context: &Context,
        adapters: &BTreeSet<String>,
        files: ModelFiles,
    ) -> Result<Option<ModelSource>, Failure> {
        if adapters.is_empty() {
            return Ok(self.stage_base.clone());
        }
        let inherits = !names_model(&self.file)
            || (self.filler(&InputSlot::Model) == Filler::Disk
                && names_stored_base(context, &self.folder, (&self.file, adapters)).await?);
        if !inherits {
            return Ok(None);
        }
        inherit_base(context, &self.folder, (&mut self.file, adapters), files).await
    }

    /// Returns whether the recipe has named a version by an alias, or as the newest. Follows [`Self::fetch`].
    pub(crate) fn names_moving_version(&self) -> bool {
        self.versions.iter().any(|(written, pinned)| written != pinned)
    }

    /// Gives each name of a registered version its number, so that the job records which one it has got.
    /// The names of an earlier job stay as they are, like its files.
    async fn pin_versions(&mut self, context: &Context) -> Result<(), Failure> {
        let mut read = self.names(&InputSlot::Model, self.file.model_name_or_path.as_ref());
        read.extend(self.names(&InputSlot::Adapter, self.file.init_adapter.as_ref()));
        let is_read =
            |name: &String| self.filler(&InputSlot::RewardModel(name.clone())) == Filler::Disk;
        read.extend(RewardModels::names(&self.file).into_iter().filter(is_read));
        for name in weight_names(&mut self.file).into_iter().filter(|it| read.contains(*it)) {
            if let Some(version) = version_in(context, &self.folder, name).await? {
                let written = std::mem::replace(name, version.id.to_string());
                self.versions.insert(written, name.clone());
            }
        }
        Ok(())
    }

    /// Returns whether the recipe or its sweep may need files of the hub.
    pub(crate) fn may_download(&self) -> bool {
        let file = &self.file;
        let mut models = self.names(&InputSlot::Model, file.model_name_or_path.as_ref());
        models.extend(self.names(&InputSlot::Adapter, file.init_adapter.as_ref()));
        models.extend(encoders::names(file));
        models.extend(RewardModels::names(file));
        let has_hub_data = file.data_sets().iter().any(|(slot, name)| {
            self.names(slot, Some(name)).iter().any(|name| self.data.is_on_hub(name))
        });
        let inherits_base = !names_model(file)
            && file.init_adapter.as_ref().is_some_and(|name| is_there(&self.resolve(name)));
        has_hub_data
            || inherits_base
            || models.iter().any(|name| name_on_hub(&self.folder, name).is_some())
    }

    /// Returns the source of a slot, which is the same for all trials.
    pub(super) fn filler(&self, slot: &InputSlot) -> Filler {
        let set = self.file.data_sets().into_iter().find(|(own, _)| own == slot).map(|it| it.1);
        let name = match slot {
            InputSlot::Model => self.file.model_name_or_path.as_ref(),
            InputSlot::Adapter => self.file.init_adapter.as_ref(),
            InputSlot::RewardModel(name) => Some(name),
            _ => set.as_ref(),
        };
        match &self.earlier {
            _ if self.tools.fills(slot) => Filler::EarlierJob,
            Some((derived, _)) if !derived.missing.contains(slot) => Filler::EarlierJob,
            _ if name.is_some_and(|name| self.provided.contains_key(name)) => Filler::Stage,
            _ => Filler::Disk,
        }
    }

    /// Returns the names to fetch for a slot: its `own`, and those of a sweep.
    fn names(&self, slot: &InputSlot, own: Option<&String>) -> BTreeSet<String> {
        let swept = self.file.swept(slot.key()).and_then(|it| it.choices()).into_iter().flatten();
        let names = swept.filter_map(|value| Some(value.as_str()?.to_owned())).chain(own.cloned());
        names.filter(|_| self.filler(slot) == Filler::Disk).collect()
    }

    /// Returns the model of a run, with its added tokens, and its configuration.
    pub(super) fn model(&self, recipe: &Recipe) -> Result<(ModelSource, ModelSpec), Failure> {
        let mut model = self.source(&recipe.model);
        let file = recipe.keys();
        match (self.filler(&InputSlot::Model), &self.earlier) {
            (Filler::EarlierJob, Some((_, spec))) => {
                return Ok((ModelSource::default(), spec.clone()));
            }
            _ if !file.adds_tokens() => {}
            (Filler::Stage, _) => require_tokens(&model.path, recipe)?,
            _ => model.path = with_tokens(&model.path, file, self.spare_rows, &self.output)?,
        }
        let spec = fleetune_model::spec_of(&model.path).map_err(|error| {
            let (failure, hint) = (
                Failure::from(error),
                "`model_name_or_path` is relative to the recipe's folder, and a path on the \
                 command line to the current folder",
            );
            let is_relative = Path::new(&recipe.model).is_relative();
            if is_relative && !model.path.exists() { failure.hint(hint) } else { failure }
        })?;
        // A stage's model has floats. Without checks, the folder of its base stands in for that model.
        let is_of_stage = self.filler(&InputSlot::Model) == Filler::Stage;
        Ok((model, if is_of_stage { dequantized_model(spec) } else { spec }))
    }

    /// Resolves a model or adapter of the recipe.
    pub(super) fn source(&self, name: &str) -> ModelSource {
        let path =
            || self.provided.get(name).cloned().unwrap_or_else(|| path_in(&self.folder, name));
        let pinned = self.versions.get(name).map_or(name, String::as_str);
        self.fetched.get(pinned).cloned().unwrap_or_else(|| path().into())
    }

    /// Resolves a path of the recipe.
    pub(crate) fn resolve(&self, path: &str) -> PathBuf {
        self.source(path).path
    }
}

/// Refuses tokens that the model of a stage lacks, since they are added before an upload.
fn require_tokens(model: &Path, recipe: &Recipe) -> Result<(), Failure> {
    let [plain, special] = [&recipe.keys().add_tokens, &recipe.keys().add_special_tokens]
        .map(|tokens| tokens.as_deref().unwrap_or_default());
    let mut tokenizer = Tokenizer::load(model)?;
    let before = tokenizer.added_ids().len();
    tokenizer.add_tokens(plain, special)?;
    if tokenizer.added_ids().len() == before {
        return Ok(());
    }
    let message = format!("`add_tokens` and `add_special_tokens` cannot change `{}`", recipe.model);
    Err(Failure::new("recipe", message).hint("add the tokens in the first stage"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(name: &str, text: &str) -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        (folder, path)
    }

    const MINIMAL: &str = "model_name_or_path: base\ndataset_name: rows.jsonl\n";

    #[test]
    fn paths_are_relative_to_the_recipe_and_its_name_is_the_files() {
        let (folder, path) = written("tone.yaml", MINIMAL);
        let recipe = RecipeOnDisk::read(&path).unwrap();
        assert_eq!(recipe.recipe().unwrap().name, "tone");
        assert_eq!(recipe.resolve("base"), folder.path().join("base"));
        assert_eq!(recipe.resolve("/models/base"), Path::new("/models/base"));
    }

    #[test]
    fn the_model_of_a_stage_has_floats_although_a_packed_base_stands_in() {
        let (_folder, path) = written("tone.yaml", MINIMAL);
        let packed = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../tests/fixtures/quantised/dense-awq-asym/model");
        let mut disk = RecipeOnDisk::read(&path).unwrap();
        let recipe = disk.recipe().unwrap();
        disk.provided.insert("base".into(), packed.clone());
        assert!(fleetune_model::spec_of(&packed).unwrap().stored.is_some());
        assert_eq!(disk.model(&recipe).unwrap().1.stored, None);
    }

    #[test]
    fn a_no_break_space_is_named() {
        let (_folder, path) = written("tone.yaml", &format!("r:\u{a0}4\n{MINIMAL}"));
        let Failure::Error(report) = RecipeOnDisk::read(&path).unwrap_err() else { panic!() };
        assert!(report.hint.unwrap().starts_with("line 1 has a no-break space"));
    }

    #[test]
    fn refusal_of_a_config_follows_the_name_of_its_file() {
        let keys = "reward_funcs: [accuracy_reward]\ngeneration_kwargs: {a: 1}";
        let (_folder, path) = written("trl.yaml", &format!("{MINIMAL}{keys}"));
        let Failure::Error(report) = RecipeOnDisk::read(&path).unwrap_err() else { panic!() };
        assert!(report.message.contains("trl.yaml: this config of TRL"), "{}", report.message);
    }

    #[test]
    fn error_names_the_file() {
        let (_folder, path) = written("tone.yaml", &format!("{MINIMAL}max_stepz: 3"));
        let Failure::Error(report) = RecipeOnDisk::read(&path).unwrap_err() else { panic!() };
        let expected =
            format!("{}: unknown key `max_stepz`, did you mean `max_steps`?", path.display());
        assert_eq!(report.message, expected);
    }
}
