//! Layout of a job's inputs in a folder, and the names by which its user knows them.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use fleetune_spec::recipe::settings::scorer::{HasScorers, encoder_names};
use serde::{Deserialize, Serialize};

use crate::inputs::{JobInputs, encoder_folder};
use crate::{DataFiles, Device, Input, InputRole, InputSlot, JobSpec, Recipe, TrainOrder};

/// Folder of the inputs of rewards and scorers.
const REWARDS: &str = "reward-models";

/// Returns the folder of the encoder `name` in the evaluation job with this file of options.
#[must_use]
pub fn encoder_beside(options: &Path, name: &str) -> PathBuf {
    options.parent().unwrap_or(options).with_file_name(REWARDS).join(encoder_folder(name))
}

/// Job whose inputs lie below one folder, for its trainer or for its preflight.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobFolder {
    root: PathBuf,
    spec: JobSpec,
    resumes: bool,
}

impl JobFolder {
    /// Returns the layout below `root`. With `resumes`, the job starts from [`Self::checkpoint`].
    #[must_use]
    pub fn new(root: PathBuf, spec: JobSpec, resumes: bool) -> Self {
        Self { root, spec, resumes }
    }

    /// Returns the job.
    #[must_use]
    pub fn spec(&self) -> &JobSpec {
        &self.spec
    }

    /// Returns the folder of the inputs with a role.
    #[must_use]
    pub fn folder_of(&self, role: InputRole) -> PathBuf {
        self.root.join(match role {
            InputRole::Model => "model",
            InputRole::Data => "data",
            InputRole::Adapter => "adapter",
            InputRole::Reward => REWARDS,
        })
    }

    /// Returns the path of an input.
    #[must_use]
    pub fn path_of(&self, input: &Input) -> PathBuf {
        self.folder_of(input.role).join(input.file.name.as_str())
    }

    /// Returns the folder of the checkpoint that the job starts from.
    #[must_use]
    pub fn checkpoint(&self) -> PathBuf {
        self.root.join("checkpoint")
    }

    /// Returns the model's folder, or its GGUF file.
    #[must_use]
    pub fn model(&self) -> PathBuf {
        let mut files = self.inputs(InputRole::Model);
        match (files.next(), files.next()) {
            (Some(only), None) if only.file.name.as_str().ends_with(".gguf") => self.path_of(only),
            _ => self.folder_of(InputRole::Model),
        }
    }

    /// Returns the adapter's folder, if the job has one.
    #[must_use]
    pub fn adapter(&self) -> Option<PathBuf> {
        self.inputs(InputRole::Adapter).next().map(|input| self.folder_of(input.role))
    }

    /// Returns the Python file that the job's rewards call `path`.
    #[must_use]
    pub fn reward_file(&self, path: &str) -> PathBuf {
        self.folder_of(InputRole::Reward).join(Input::name_of_reward_file(path))
    }

    /// Returns the data files by data set.
    #[must_use]
    pub fn data(&self) -> DataFiles {
        let mut data = DataFiles::default();
        for input in self.inputs(InputRole::Data) {
            data.insert(input.file.name.as_str(), self.path_of(input));
        }
        data
    }

    /// Returns the order that trains the job's `recipe` to its end, without a memory limit.
    #[must_use]
    pub fn train_order(&self, recipe: &Recipe, out: PathBuf, device: Device) -> TrainOrder {
        TrainOrder {
            recipe: recipe.clone(),
            model: self.model(),
            data: self.data(),
            init_adapter: self.adapter(),
            reward_models: self.scoring_models().into_iter().map(|(folder, _)| folder).collect(),
            out,
            resume_from: self.resumes.then(|| self.checkpoint()),
            device,
            memory_bytes_limit: None,
            memory_bytes_budget: None,
            pause_at: None,
        }
    }

    /// Replaces the paths of inputs in a message by the last part of the user's names for them, so
    /// that a narrow view still shows the cause. Other paths stay: they concern the machine.
    #[must_use]
    pub fn with_user_names(&self, message: &str) -> String {
        if !message.contains(&*self.root.to_string_lossy()) {
            return message.to_owned();
        }
        let recipe = self.spec.recipe();
        let adapter = recipe.and_then(|recipe| recipe.init_adapter.as_deref());
        let mut names = vec![
            (self.model(), recipe.map_or("model", |recipe| &recipe.model)),
            (self.folder_of(InputRole::Adapter), adapter.unwrap_or("adapter")),
            (self.checkpoint(), "checkpoint"),
        ];
        names.extend(self.scoring_models());
        let data = self.inputs(InputRole::Data);
        names.extend(data.map(|input| (self.path_of(input), input.file.name.as_str())));
        let template = JobInputs(&self.spec.inputs).template_name();
        let is_copy = |it: &&Input| it.is_model_template() || it.slot() == InputSlot::Template;
        let copies = self.spec.inputs.iter().filter(is_copy);
        names.extend(copies.filter_map(|input| Some((self.path_of(input), template.as_deref()?))));
        // A path may be the start of a longer one.
        names.sort_by_key(|(path, _)| Reverse(path.as_os_str().len()));
        names.into_iter().fold(message.to_owned(), |message, (path, name)| {
            let short = Path::new(name).file_name().and_then(|it| it.to_str()).unwrap_or(name);
            message.replace(&*path.to_string_lossy(), short)
        })
    }

    /// Returns the folders and names of the recipe's reward models, and then of its encoders.
    fn scoring_models(&self) -> Vec<(PathBuf, &str)> {
        let rewards = self.folder_of(InputRole::Reward);
        let models = self.spec.reward_models().map(|it| (rewards.join(it.folder()), it.0));
        let encoders = encoder_names(self.spec.all_scorers()).into_iter();
        models.chain(encoders.map(|name| (rewards.join(encoder_folder(name)), name))).collect()
    }

    fn inputs(&self, role: InputRole) -> impl Iterator<Item = &Input> {
        self.spec.inputs.iter().filter(move |input| input.role == role)
    }
}
