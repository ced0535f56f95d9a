//! Slots: the groups of files that a run reads. A recipe lists them, and a job's inputs fill them.

use std::collections::BTreeSet;
use std::fmt;

use super::keys::SlotKind;
use super::settings::scorer::{HasScorers, encoder_names};
use super::settings::user_code::HasUserCode;
use super::{HeldOut, OneOrMany, Online, Recipe, RecipeKeys};
use crate::input_names::EvalFile;

/// Folders of held-out rows and of tasks in the names of data files.
pub(crate) const HELD_OUT: &str = "eval";
pub(crate) const TASKS: &str = "tasks";

/// Limit of set numbers, because an input name can contain any number.
const SETS_MAX: usize = 1 << 10;

/// Group of files that a run reads. The variants are in the order of a job's inputs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InputSlot {
    /// Base model, with its added tokens.
    Model,
    /// File of `chat_template_path`.
    Template,
    /// Data set by its index in `dataset_name`. The rows of an evaluation are set 0.
    Training(usize),
    /// Options of an evaluation, their template and its scorers. To a training, such a name is one
    /// of set 0.
    EvalOptions,
    /// Rows of `eval_dataset`.
    HeldOut,
    /// File of `eval_tasks`.
    Tasks,
    /// Adapter to start from, to merge or to evaluate.
    Adapter,
    /// Reward model by its name in `rewards`.
    RewardModel(String),
    /// Python file of rewards, scorers or tools by its path in the recipe, with its modules and `files`.
    RewardFile(String),
}

impl InputSlot {
    /// Name of a recipe's template beside the files of a model or an adapter.
    pub const TEMPLATE_FILE: &str = "recipe_template.jinja";

    /// Returns the slot of a data file by its name among a job's inputs.
    #[must_use]
    pub fn of_data(name: &str) -> Self {
        match name.split_once('/') {
            Some((HELD_OUT, _)) => Self::HeldOut,
            Some((TASKS, _)) => Self::Tasks,
            Some((set, _)) => Self::Training(set.parse().unwrap_or(0).min(SETS_MAX)),
            None if EvalFile::of_data(name).is_some() => Self::EvalOptions,
            // A job with a single file has no number for its set.
            None => Self::Training(0),
        }
    }

    /// Returns the kind, by which the table of keys refers to it.
    #[must_use]
    pub fn kind(&self) -> SlotKind {
        match self {
            Self::Model => SlotKind::Model,
            Self::Template => SlotKind::Template,
            Self::Training(_) | Self::EvalOptions => SlotKind::Training,
            Self::HeldOut => SlotKind::HeldOut,
            Self::Tasks => SlotKind::Tasks,
            Self::Adapter => SlotKind::Adapter,
            Self::RewardModel(_) | Self::RewardFile(_) => SlotKind::RewardModel,
        }
    }

    /// Returns the index of its data set; 0 for a slot without one.
    #[must_use]
    pub fn set(&self) -> usize {
        if let Self::Training(set) = self { *set } else { 0 }
    }

    /// Returns the recipe key that names its files.
    #[must_use]
    pub fn key(&self) -> &'static str {
        match self {
            Self::Model => "model_name_or_path",
            Self::Template => "chat_template_path",
            Self::Training(_) | Self::EvalOptions => "dataset_name",
            Self::HeldOut => "eval_dataset",
            Self::Tasks => "eval_tasks",
            Self::Adapter => "init_adapter",
            Self::RewardModel(_) | Self::RewardFile(_) => "rewards",
        }
    }
}

/// Completes "the files of …".
impl fmt::Display for InputSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RewardModel(name) => write!(f, "reward model {name:?}"),
            Self::RewardFile(name) => write!(f, "Python file {name:?}"),
            Self::Training(set @ 1..) => write!(f, "data set {} of `{}`", set + 1, self.key()),
            _ => write!(f, "`{}`", self.key()),
        }
    }
}

impl Recipe {
    /// Returns the slots that a run reads, each once and in their order.
    #[must_use]
    pub fn input_slots(&self) -> Vec<InputSlot> {
        let mut slots = vec![InputSlot::Model];
        slots.extend(self.data.chat_template_path.as_ref().map(|_| InputSlot::Template));
        slots.extend((0..self.data.paths.len()).map(InputSlot::Training));
        slots.extend(matches!(self.data.held_out, HeldOut::Sets(_)).then_some(InputSlot::HeldOut));
        slots.extend(
            self.evaluation.tasks.iter().find_map(|it| it.file().and(Some(InputSlot::Tasks))),
        );
        slots.extend(self.init_adapter.as_ref().map(|_| InputSlot::Adapter));
        let mut models: BTreeSet<_> =
            self.objective.online().into_iter().flat_map(Online::reward_models).collect();
        models.extend(encoder_names(self.all_scorers()));
        slots.extend(models.into_iter().map(|name| InputSlot::RewardModel(name.into())));
        let files = self.python_files();
        slots.extend(files.into_iter().map(|name| InputSlot::RewardFile(name.into())));
        slots
    }
}

impl RecipeKeys {
    /// Returns the data sets of `dataset_name` and `eval_dataset`, each with its slot.
    #[must_use]
    pub fn data_sets(&self) -> Vec<(InputSlot, String)> {
        let [trained, held_out] = [&self.dataset_name, &self.eval_dataset]
            .map(|it| it.iter().flat_map(OneOrMany::to_vec));
        let trained = trained.enumerate().map(|(set, name)| (InputSlot::Training(set), name));
        trained.chain(held_out.map(|name| (InputSlot::HeldOut, name))).collect()
    }

    /// Returns the recipe as a job or a sweep stores it: without the path of its template, which a
    /// trainer would open. The template is among the inputs.
    #[must_use]
    pub fn into_stored(self) -> Self {
        Self { chat_template_path: None, ..self }
    }
}
