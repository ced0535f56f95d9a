//! A recipe fitted to its model, with its memory estimate and input files.

use std::collections::BTreeSet;
use std::path::PathBuf;

use fleetune_data::rows::options::FileOptions;
use fleetune_data::sources::images::options_of_run;
use fleetune_estimate::Sizer;
use fleetune_rewards::PythonFile;
use fleetune_rewards::externals::project::PythonProject;
use fleetune_shared::fit_model::unused_quantization_note;
use fleetune_shared::job::training_job;
use fleetune_shared::model_spec::packed::blocks::is_packed_checkpoint;
use fleetune_shared::recipe::reward::Target;
use fleetune_shared::recipe::settings::scorer::{HasScorers, encoder_names, scorer_targets};
use fleetune_shared::recipe::settings::user_code::HasUserCode;
use fleetune_shared::recipe::{Generation, HeldOut, Online, RecipeKeys};
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, DataFiles, Device, Estimate, Input, InputRole, InputSlot,
    JobSpec, ModelSpec, Notice, Recipe, RewardModelName, TrainOrder,
};
use fleetune_train::TrainedPart;
use fleetune_train::encoder_folders::EncoderFolders;

use super::base_files::is_weights;
use super::commits::Commits;
use super::disk::Filler;
use super::folders::cache_folder;
use super::inherited_tools::InheritedTools;
use super::known_hashes::KnownHashes;
use super::lint_base::lint_base_at;
use super::own_tools::OwnTools;
use super::quantized_training::{QuantizedTraining, leaves_storage_open};
use super::reward_models::Policy;
use super::template::decoded_template;
use super::tools::CodeSource;
use super::{InputFile, ModelSource, RecipeOnDisk, Uploads, WholeText, encoders, python_project};
use crate::Failure;
use crate::output::{Output, trained_part};

/// A run that can start on this machine or be submitted. The paths of slots that an earlier job fills
/// mean nothing.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedRecipe {
    pub(crate) recipe: Recipe,
    pub(crate) model: ModelSource,
    pub(crate) data: DataFiles,
    pub(crate) init_adapter: Option<PathBuf>,
    /// Names and folders of the reward models in the recipe's order.
    reward_models: Vec<(String, PathBuf)>,
    encoders: EncoderFolders,
    /// Python files that come from this machine.
    pub(crate) python: Vec<PythonProject>,
    pub(crate) spec: ModelSpec,
    /// Note that the recipe as written would have quantised a base that is never quantised again.
    pub(crate) unused_quantization: Option<String>,
    /// Note that vLLM would not load the adapter's base.
    unserved_base: Option<String>,
    /// Present if the recipe has got the keys for running text.
    pub(crate) whole_text: Option<WholeText>,
    /// Whether the recipe has got `load_best_model_at_end: false`, so that no test split chooses its weights.
    pub(crate) spares_test_split: bool,
    template: Option<PathBuf>,
    /// Whether a job gets that file as it is, also with a byte-order mark.
    sends_template_verbatim: bool,
    /// Folder of the recipe.
    pub(crate) folder: PathBuf,
    /// Slots whose files come from this machine.
    local_slots: Vec<InputSlot>,
    /// Inputs of an earlier job.
    pub(super) kept: Vec<Input>,
    tools: InheritedTools,
    pub(super) commits: Commits,
}

impl ResolvedRecipe {
    /// Reads the model's configuration and finds the data files. Reads large files only to
    /// check reward models.
    pub(crate) fn new(disk: &RecipeOnDisk, recipe: Recipe) -> Result<Self, Failure> {
        disk.tools.require_other_files(&recipe)?;
        let (model, spec) = disk.model(&recipe)?;
        let unused_quantization = unused_quantization_note(&recipe, &spec);
        let recipe = recipe.fit_model(&spec)?;
        let trains_adapter = recipe.keys().kind().trains() && recipe.method.makes_adapter();
        let unserved_base = if trains_adapter && is_packed_checkpoint(&spec) {
            lint_base_at(&model.path)?.vllm_note()
        } else {
            None
        };
        recipe.check_supported()?;
        recipe
            .json_response_format()
            .into_iter()
            .try_for_each(fleetune_serve::SchemaGrammars::check)?;
        let data = local_data(disk, &recipe, &disk.file_options(&recipe, &model.path)?)?;
        let whole_text = WholeText::of(&recipe, &data, &disk.data)?;
        let spares_test_split = recipe.keys().load_best_model_at_end.is_none()
            && recipe.keys().loads_best_model()
            && disk.data.has_test_split(&data.held_out);
        let keys = with_keys_for_data(recipe.keys().clone(), whole_text, spares_test_split);
        let recipe = if keys == *recipe.keys() {
            recipe
        } else {
            Recipe::try_from(keys)?.fit_model(&spec)?
        };
        let vision = disk.vision(&recipe, (&model, &spec), &data)?;
        let recipe = recipe.with_vision(vision);
        let mut local_slots = recipe.input_slots();
        local_slots.retain(|slot| disk.filler(slot) == Filler::Disk);
        let rewards = recipe.objective.online().into_iter().flat_map(Online::reward_models);
        let encoders = encoder_names(recipe.all_scorers()).into_iter();
        let python = local_slots.iter().filter_map(|slot| match slot {
            InputSlot::RewardFile(name) => {
                Some(python_project(name, recipe.python_functions(), &disk.folder))
            }
            _ => None,
        });
        let run = Self {
            data,
            python: python.collect::<Result<_, Failure>>()?,
            commits: Commits::of(disk, &recipe, &local_slots),
            init_adapter: recipe.init_adapter.as_ref().map(|path| disk.resolve(path)),
            template: recipe.data.chat_template_path.as_ref().map(|path| disk.resolve(path)),
            sends_template_verbatim: false,
            reward_models: rewards.map(|it| (it.to_owned(), disk.resolve(it))).collect(),
            encoders: encoders.map(|it| (it.to_owned(), disk.resolve(it))).collect(),
            folder: disk.folder.clone(),
            kept: disk.earlier.iter().flat_map(|(derived, _)| derived.kept.clone()).collect(),
            tools: disk.tools.clone(),
            recipe,
            model,
            spec,
            unused_quantization,
            unserved_base,
            whole_text,
            spares_test_split,
            local_slots,
        };
        if !run.keeps_inputs() {
            run.check_reward_models(disk)?;
        }
        Ok(run)
    }

    /// Returns the notes on what the run does differently than its recipe says.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        let of_test_split = self.spares_test_split.then(|| {
            "`eval_dataset` is a test split, so it chooses no weights, and the result is the last \
             step; `load_best_model_at_end: true` lets it choose"
                .to_owned()
        });
        [self.unused_quantization.clone(), self.whole_text.map(WholeText::note), of_test_split]
            .into_iter()
            .chain([self.unserved_base.clone()])
            .flatten()
    }

    fn check_reward_models(&self, disk: &RecipeOnDisk) -> Result<(), Failure> {
        let mut data = self.recipe.data.clone();
        data.chat_template_path =
            self.template.as_ref().map(|it| it.to_string_lossy().into_owned());
        let policy = Policy {
            name: &self.recipe.model,
            path: &self.model.path,
            is_provided: disk.filler(&InputSlot::Model) == Filler::Stage,
            adapter: self.init_adapter.as_deref(),
            data,
        };
        let mut local = self.reward_models.iter().filter(|it| !disk.provided.contains_key(&it.0));
        local.try_for_each(|(name, folder)| disk.reward_models.check(name, folder, &policy))
    }

    /// Returns the warnings that a submission would give about the Python files. A refusal is a warning too,
    /// since a run on this machine needs no upload.
    pub(crate) fn python_warnings(&self) -> Vec<Notice> {
        let refusal = |why| vec![Notice::warning(format!("a submission would fail: {why}"))];
        let notices =
            self.python.iter().flat_map(|it| it.submission_notices().unwrap_or_else(refusal));
        notices.filter(|notice| notice.as_warning().is_some()).collect()
    }

    /// Returns a warning if `command` entries name files of this machine, which a job leaves here.
    pub(crate) fn files_left_behind(&self) -> Option<String> {
        let mut names = BTreeSet::new();
        for target in scorer_targets(self.recipe.all_scorers()) {
            let Target::Command(words) = target else { continue };
            let words = words.expose();
            for (at, word) in words.iter().enumerate() {
                let is_installed = at == 0 && (word.starts_with('/') || !word.contains('/'));
                let python = PythonFile::all_in(&words[at..=at], &self.folder).pop();
                let other =
                    || (!is_installed && self.folder.join(word).is_file()).then(|| word.clone());
                names.extend(python.map(|it| it.tag()).or_else(other));
            }
        }
        (!names.is_empty()).then(|| {
            format!(
                "a `command` runs the agent's own files, not your {}; to send your file with the \
                 job, write `python: FILE.py:FUNCTION`. The job's log has the hashes of the \
                 Python files that ran",
                Vec::from_iter(names).join(", ")
            )
        })
    }

    /// Returns whether an earlier job fills a slot. There is then no order for this machine.
    pub(crate) fn keeps_inputs(&self) -> bool {
        !self.kept.is_empty()
    }

    /// Returns whether only the coordinator has the code of its tools, which then never runs on this machine.
    pub(crate) fn has_stored_tools(&self) -> bool {
        !self.tools.files.is_empty()
    }

    /// Returns the tools that its result will have.
    pub(crate) fn tools_of_result(&self) -> Option<OwnTools> {
        self.tools.of_result(&self.recipe, CodeSource::Folder(self.folder.clone()))
    }

    /// Gives a recipe without a data type the default of `device`.
    pub(crate) fn for_device(self, device: Device) -> Result<Self, Failure> {
        Ok(Self { recipe: self.recipe.with_default_dtype(&self.spec, device)?, ..self })
    }

    /// Gives a recipe what it leaves open of the run which it resumes: the data type, and the storage
    /// that this took from its `init_adapter`.
    pub(crate) fn resuming(self, begun: &RecipeKeys) -> Result<Self, Failure> {
        let mut file = self.recipe.keys().clone();
        if leaves_storage_open(&file)
            && let Some(trained) = QuantizedTraining::of(begun.clone())
        {
            trained.copy_to(&mut file);
        }
        if !file.names_dtype() {
            (file.dtype, file.compute_dtype) = (begun.dtype, begun.compute_dtype);
        }
        self.with_keys(file)
    }

    /// Returns the run that resumes a job with these `inputs`. If the job holds the template's file as
    /// it is, the run sends that file again, since a byte-order mark in it has entered the job's tokens.
    pub(crate) fn keeping_template_of(self, inputs: &[Input]) -> Self {
        let bytes = self.template.as_ref().and_then(|path| std::fs::read(path).ok());
        let blob = bytes.map(|bytes| BlobHash(*blake3::hash(&bytes).as_bytes()));
        let sends_template_verbatim = inputs.iter().any(|input| Some(input.file.blob) == blob);
        Self { sends_template_verbatim, ..self }
    }

    /// Returns the run with other keys, which must name the same files.
    pub(crate) fn with_keys(self, file: RecipeKeys) -> Result<Self, Failure> {
        Ok(Self { recipe: Recipe::try_from(file)?.fit_model(&self.spec)?, ..self })
    }

    /// Prints what the run will train.
    pub(crate) fn announce(&self, output: &Output) {
        self.describe(true).iter().for_each(|text| output.note(text));
    }

    /// Says what the run will train. Returns `None` for an adapter that is unreadable or does not
    /// fit, which the preflight and the trainer refuse with the reason.
    pub(crate) fn describe(&self, knows_dtype: bool) -> Option<String> {
        if let Some(online) = self.recipe.objective.online()
            && self.recipe.kind().makes_rows()
        {
            let Generation { group, max_completion_length, temperature, .. } = online.generation;
            return Some(format!(
                "answers to each prompt: {group}, of at most {max_completion_length} tokens, at temperature {temperature}"
            ));
        }
        let part = TrainedPart::of(&self.recipe, &self.spec, self.init_adapter.as_deref()).ok()?;
        Some(trained_part(&self.recipe, &self.spec, &part, knows_dtype))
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
            let file = RecipeKeys { chat_template_path, ..recipe.keys().clone() };
            recipe = Recipe::try_from(file)?.fit_model(&self.spec)?;
        }
        let reward_models = self.reward_models.iter().map(|(_, folder)| folder);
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
            reward_models: reward_models.chain(self.encoders.values()).cloned().collect(),
        })
    }

    /// Returns the files and folders of its models, rows and template.
    pub(crate) fn local_paths(&self) -> impl Iterator<Item = &PathBuf> {
        let rewards = self.reward_models.iter().map(|(_, folder)| folder);
        let models = [&self.model.path].into_iter().chain(&self.init_adapter).chain(rewards);
        let rows = self.data.iter().chain(&self.data.tasks);
        models.chain(self.encoders.values()).chain(rows).chain(&self.template)
    }

    /// Returns the files that the run reads as a job, without those that stages will provide.
    pub(crate) fn inputs(&self) -> Result<Vec<InputFile>, Failure> {
        // Without the key `vision`, the rows were searched in vain or the model has no tower.
        if self.recipe.vision().is_none() {
            return self.files(None);
        }
        let options = options_of_run(&self.recipe, &self.model.path, self.init_adapter.as_deref())?;
        self.files(Some(&options))
    }

    /// Returns the files of [`Self::inputs`], or without `for_job` the rows as they are on this machine.
    pub(super) fn files(&self, for_job: Option<&FileOptions>) -> Result<Vec<InputFile>, Failure> {
        let stored = self.kept.iter().chain(&self.tools.files);
        let mut files = Vec::from_iter(stored.map(|it| InputFile::stored(it.role, &it.file)));
        for slot in &self.local_slots {
            files.extend(self.local_files(slot, for_job)?);
        }
        Ok(files)
    }

    fn local_files(
        &self,
        slot: &InputSlot,
        for_job: Option<&FileOptions>,
    ) -> Result<Vec<InputFile>, Failure> {
        let named = |path: Option<&PathBuf>| path.expect("a recipe names its slots").clone();
        match slot {
            InputSlot::Model => InputFile::of_model(&self.model),
            InputSlot::Template => {
                let name = Some(InputSlot::TEMPLATE_FILE.into());
                let mut path = named(self.template.as_ref());
                if !self.sends_template_verbatim {
                    path = decoded_template(&path)?;
                }
                Ok(vec![InputFile::new(InputRole::Model, path, name)?])
            }
            InputSlot::Training(_) | InputSlot::HeldOut | InputSlot::Tasks => {
                InputFile::of_data(&self.data, slot, for_job)
            }
            InputSlot::Adapter => InputFile::of_adapter(&named(self.init_adapter.as_ref())),
            InputSlot::RewardModel(name) => {
                if let Some(folder) = self.encoders.get(name) {
                    return encoders::inputs(name, folder);
                }
                let model = self.reward_models.iter().find(|(own, _)| own == name);
                InputFile::of_reward_model(name, &named(model.map(|(_, folder)| folder)))
            }
            InputSlot::RewardFile(name) => {
                let project = self.python.iter().find(|it| it.script() == name.as_str());
                InputFile::of_python(project.expect("each local slot was searched"))
            }
            InputSlot::EvalOptions => Ok(Vec::new()),
        }
    }

    /// Returns the inputs of a run on this machine, with their real hashes. A base that is named by a
    /// commit needs no other identity, so its weights are left out.
    pub(crate) fn hashed_inputs(&self) -> Result<Vec<Input>, Failure> {
        let (known, mut inputs) = (KnownHashes(cache_folder("hashes").ok()), Vec::new());
        for file in self.files(None)? {
            let mut input = file.input();
            if file.role == InputRole::Model
                && self.model.commit.is_some()
                && is_weights(&input.file)
            {
                continue;
            }
            let hashed = known.hash(&file.path, std::time::SystemTime::now(), |_| ());
            (input.file.blob, _) = hashed.map_err(|error| Failure::io(&file.path, &error))?;
            inputs.push(input);
        }
        Ok(self.commits.recorded_in(inputs))
    }

    /// Builds a job that is only good for a dry run. Empty files stand for the results of stages.
    pub(crate) fn job_for_dry_run(&self) -> Result<JobSpec, Failure> {
        let mut inputs = Uploads::default().add(self.inputs()?);
        for slot in self.recipe.input_slots() {
            if !inputs.iter().any(|input| input.fills(&slot)) {
                inputs.extend(self.placeholders(&slot)?);
            }
        }
        Ok(training_job(self.recipe.keys().clone(), inputs, self.spec.clone())?)
    }

    /// Returns the least inputs that fill a slot in place of a stage.
    fn placeholders(&self, slot: &InputSlot) -> Result<Vec<Input>, Failure> {
        let (role, names) = match slot {
            InputSlot::Model => (InputRole::Model, vec!["config.json".to_owned()]),
            InputSlot::Adapter => (InputRole::Adapter, vec!["adapter_config.json".to_owned()]),
            InputSlot::RewardModel(name) => {
                let online = self.recipe.objective.online();
                let is_whole = online.is_some_and(|it| it.whole_reward_models.contains_key(name));
                let files: &[&str] =
                    if is_whole { &["config.json"] } else { &RewardModelName::FILES };
                let names = files.iter().map(|file| RewardModelName(name).input_name(file));
                (InputRole::Reward, names.collect())
            }
            // The outline of generated rows is a file.
            _ => return Ok(Uploads::default().add(self.local_files(slot, None)?)),
        };
        let empty = |name: String| {
            let name = name
                .try_into()
                .map_err(|_| Failure::new("input", format!("{slot}: no valid name")))?;
            let file = ArtifactFile { name, blob: BlobHash([0; 32]), bytes: ByteSize(0) };
            Ok(Input { role, file })
        };
        names.into_iter().map(empty).collect()
    }
}

/// Returns `keys` with those that the data of their run, or of their sweep's trials, needs.
pub(crate) fn with_keys_for_data(
    mut keys: RecipeKeys,
    whole_text: Option<WholeText>,
    spares_test_split: bool,
) -> RecipeKeys {
    if spares_test_split {
        keys.load_best_model_at_end = Some(false);
    }
    match whole_text {
        Some(text) => text.apply(keys),
        None => keys,
    }
}

/// Finds the rows and tasks that no earlier job has. Those of a stage are its outline.
fn local_data(
    disk: &RecipeOnDisk,
    recipe: &Recipe,
    options: &FileOptions,
) -> Result<DataFiles, Failure> {
    let mut slots = recipe.input_slots();
    slots.retain(|slot| disk.filler(slot) != Filler::EarlierJob);
    let mut wanted = recipe.clone();
    wanted.data.paths.retain(|_| slots.contains(&InputSlot::Training(0)));
    wanted.evaluation.tasks.take_if(|_| !slots.contains(&InputSlot::Tasks));
    if !slots.contains(&InputSlot::HeldOut) {
        wanted.data.held_out = HeldOut::None;
    }
    if disk.keeps_guess {
        return disk.data.files(&wanted, options, disk.resumes);
    }
    // A recipe of the first edition guesses encodings, but only for the files that old work has.
    let mut found = disk.data.files(&wanted, &options.without_guess(), disk.resumes);
    if disk.earlier.is_some() {
        let hint = "data that --set changes is read on this machine, from the current folder";
        found = found.map_err(|failure| failure.hint(hint));
    }
    let data = found?;
    if options.guesses_encoding {
        data.iter().chain(&data.tasks).try_for_each(|path| options.refuse_guess(path))?;
    }
    Ok(data)
}

#[cfg(test)]
mod tests {
    use fleetune_shared::Work;
    use fleetune_shared::inputs::derive;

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
    fn a_new_file_for_the_recipe_of_an_old_job_gets_no_guess_of_its_encoding() {
        let resolve = |keys: &str, bytes: &[u8]| {
            let text = format!("model_name_or_path: ../base\ndefaults_edition: 1\n{keys}");
            let (folder, mut disk) = laid_out(&text);
            std::fs::write(folder.path().join("recipes/new.csv"), bytes).unwrap();
            let recipe = disk.recipe().unwrap();
            let spec = ModelSpec::from_hf_config(CONFIG).unwrap();
            disk.earlier = Some((derive(&disk.file, &[], &recipe, |_| true), spec));
            ResolvedRecipe::new(&disk, recipe).map(drop)
        };
        let polish = b"text\nd\xB3ugi\n";
        for keys in [
            "dataset_name: new.csv",
            "dataset_name: 'new.csv#train[:1]'",
            "dataset_name: ../a/rows.jsonl\neval_dataset: new.csv",
        ] {
            let Err(Failure::Error(report)) = resolve(keys, polish) else { panic!("{keys}") };
            assert!(report.message.contains("`dataset_encoding`"), "{}", report.message);
        }
        resolve("dataset_name: new.csv\ndataset_encoding: windows-1250", polish).unwrap();
        resolve("dataset_name: new.csv", "text\ndługi\n".as_bytes()).unwrap();
        resolve("dataset_name: new.csv", b"\xFF\xFEt\0e\0x\0t\0\n\0\xE9\0\n\0").unwrap();
    }

    #[test]
    fn a_recipe_of_the_first_edition_gets_the_guess_only_if_it_resumes_old_work() {
        let resolve = |own: &str, begun: Option<&str>| {
            let text = format!("model_name_or_path: ../base\ndataset_name: rows.csv\n{own}");
            let (folder, mut disk) = laid_out(&text);
            std::fs::write(folder.path().join("recipes/rows.csv"), b"text\ncaf\xE9\n").unwrap();
            if let Some(begun) = begun {
                disk.keep_defaults_of(&RecipeKeys::read(begun).unwrap());
            }
            ResolvedRecipe::new(&disk, disk.recipe().unwrap()).map(drop)
        };
        let old = "defaults_edition: 1";
        for begun in [None, Some("r: 8")] {
            let Err(Failure::Error(report)) = resolve(old, begun) else { panic!("{begun:?}") };
            assert!(report.message.contains("`dataset_encoding`"), "{}", report.message);
        }
        resolve("", Some(old)).unwrap();
        resolve(old, Some(old)).unwrap();
    }

    #[test]
    fn a_job_has_the_key_vision_only_if_its_rows_have_images() {
        let fixture = format!("{}/../tests/fixtures/vision/idefics3", env!("CARGO_MANIFEST_DIR"));
        let run_on = |rows: &str| {
            planned(&format!("model_name_or_path: {fixture}/model\ndataset_name: {rows}"))
        };
        let (_folder, run) = run_on(&format!("{fixture}/rows.jsonl"));
        let job = training_job(run.recipe.keys().clone(), Vec::new(), run.spec.clone()).unwrap();
        assert_eq!(job.recipe().unwrap().vision().unwrap().tower.text_width, run.spec.hidden_size);
        assert!(run_on("../a/rows.jsonl").1.recipe.vision().is_none());
    }

    #[test]
    fn a_slice_keeps_the_text_that_an_inherited_template_reads() {
        let (folder, disk) =
            laid_out("model_name_or_path: ../base\ndataset_name: '../a/rows.jsonl#train[:1]'");
        let write =
            |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
        write("base/prompt_format.json", r#"{"prompt_template": "Run {{ image }}"}"#);
        write("a/rows.jsonl", &"{\"image\": \"nginx\", \"output\": \"Done.\"}\n".repeat(2));
        let run = ResolvedRecipe::new(&disk, disk.recipe().unwrap()).unwrap();
        let slice = std::fs::read_to_string(&run.data.sets[0][0]).unwrap();
        assert_eq!(serde_json::from_str::<serde_json::Value>(&slice).unwrap()["image"], "nginx");
        run.inputs().unwrap();
    }

    #[test]
    fn a_model_without_a_tower_gets_its_rows_as_they_are() {
        let fixture = format!("{}/../tests/fixtures/vision/idefics3", env!("CARGO_MANIFEST_DIR"));
        let (_folder, run) =
            planned(&format!("model_name_or_path: ../base\ndataset_name: {fixture}/rows.jsonl"));
        let inputs = run.inputs().unwrap();
        let sent = inputs.iter().filter(|it| it.role == InputRole::Data).map(|it| &it.path);
        assert_eq!(Vec::from_iter(sent), [&run.data.sets[0][0]]);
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
        let mut uploads = Uploads::default();
        let job = planned.job(&mut uploads).unwrap();
        let templates: Vec<_> = job.inputs.iter().filter(|it| it.is_model_template()).collect();
        assert_eq!(templates.len(), 1);
        assert_eq!(templates[0].file.name.as_str(), "chat_template.jinja");
        assert!(uploads.file_of(templates[0]).unwrap().path.ends_with("mine.jinja"));
        let Work::Train { recipe } = job.work else { panic!() };
        assert_eq!(recipe.data.chat_template_path, None);
        let order = planned.order(folder.path().join("out"), Device::Cpu).unwrap();
        assert!(order.recipe.data.chat_template_path.unwrap().ends_with("mine.jinja"));
    }

    #[test]
    fn a_job_that_holds_a_marked_template_is_resumed_with_it() {
        let (folder, planned) = planned(
            "model_name_or_path: ../base\ndataset_name: ../a/rows.jsonl\nchat_template_path: ../mine.jinja",
        );
        let mut inputs = planned.job(&mut Uploads::default()).unwrap().inputs;
        let marked = "\u{FEFF}mine";
        std::fs::write(folder.path().join("mine.jinja"), marked).unwrap();
        assert!(!planned.clone().keeping_template_of(&inputs).sends_template_verbatim);
        inputs.last_mut().unwrap().file.blob =
            BlobHash(*blake3::hash(marked.as_bytes()).as_bytes());
        let sent = planned.keeping_template_of(&inputs).local_files(&InputSlot::Template, None);
        assert_eq!(std::fs::read_to_string(&sent.unwrap()[0].path).unwrap(), marked);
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
