//! The columns of the table of keys.

use serde_json::Value;

use crate::recipe::{FinetuningTask, Recipe, RecipeKeys};

/// Kind of files that a run reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SlotKind {
    /// Base model, with the tokens that the recipe adds.
    Model,
    /// Chat template that replaces the model's.
    Template,
    /// Data set to train on.
    Training,
    /// Data sets of evaluations.
    HeldOut,
    /// Rows of `eval_tasks`.
    Tasks,
    /// Adapter to start from.
    Adapter,
    /// Adapter that scores answers, or a Python file of rewards, scorers or tools.
    RewardModel,
}

/// Part of a job that a key decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// Name, place in the queue and notifications.
    Queue,
    /// Choice of a GPU.
    Placement,
    /// Frequency and number of checkpoints.
    Checkpoints,
    /// Sample answers and their log.
    Reports,
    /// Model, rows, method and optimizer.
    Training,
    /// Measurements on held-out rows, which can select the result or end the run.
    Evaluation,
    /// Trials that the recipe stands for.
    Sweep,
    /// Meaning of the keys that the recipe leaves out.
    Defaults,
}

/// Property that a key has or lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fact {
    /// Changes how rows or tasks are read and tokenised.
    Rows,
    /// Takes any valid value with any model and rows, so no check of files depends on it.
    Unchecked,
    /// Changes only memory and speed.
    Speed,
    /// May change between two generations of a population: weights and optimizer stay valid.
    Live,
    /// Splits a step or a generation into micro-batches.
    Batch,
    /// Defaults to the value of `init_adapter`, if there is one.
    Inherited,
    /// Changes what `eval_loss` measures.
    Loss,
    /// Changes what `eval_reward` measures.
    RewardSum,
    /// Changes what the metrics of `eval_tasks` measure.
    TaskScores,
    /// Changes how answers to held-out prompts are sampled.
    Sampling,
    /// Chooses the held-out rows.
    HoldsOut,
    /// Changes the rows that `test_split_size` draws.
    Split,
    /// Decides by which metric and direction runs are ranked.
    Ranks,
    /// Names files, repositories of the hub or results of jobs.
    Path,
    /// Has a path that a trainer opens as written. A received recipe must not set it.
    Opened,
    /// Takes free text that no trainer opens as a path.
    Text,
    /// Takes names, so `no` and `true` are text.
    Names,
    /// Takes lower-case words that the schema does not list.
    Words,
    /// Maps patterns of modules to values. They contain dots, and their order counts.
    Patterns,
    /// Stays out of checkpoints, exports, lists and messages.
    Secret,
    /// Stays when `--set` contradicts it, because the run would be another one.
    Kept,
    /// Applies to `task: generate` too, as the keys of the queue, placement and checkpoints do.
    Generation,
    /// Applies to `task: loop` in the same way.
    Loop,
    /// Decides the base of the result, or whether the result is an adapter.
    Base,
}

/// Row of the table of keys.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    pub(super) name: &'static str,
    pub(super) topic: Topic,
    pub(super) facts: &'static [Fact],
    /// Tasks that have the key; empty for all that train.
    pub(crate) tasks: &'static [FinetuningTask],
    pub(super) options: Options,
    pub(super) written: fn(&RecipeKeys) -> Option<Value>,
    pub(super) remove: fn(&mut RecipeKeys),
    /// Reader of the value in effect; `None` if that is the written one.
    pub(super) in_effect: Option<fn(&Recipe) -> Option<Value>>,
}

/// Columns that most rows leave out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) slots: &'static [SlotKind],
    pub(super) rivals: &'static [&'static str],
    pub(super) aliases: &'static [&'static str],
}

impl Options {
    pub(super) const NONE: Self = Self { slots: &[], rivals: &[], aliases: &[] };
}

impl Key {
    /// Returns the name in a stored recipe.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the part of a job that the key decides.
    #[must_use]
    pub fn topic(&self) -> Topic {
        self.topic
    }

    /// Returns whether the row states a fact.
    #[must_use]
    pub fn has(&self, fact: Fact) -> bool {
        self.facts.contains(&fact)
    }

    /// Returns whether a recipe for `task` may set the key.
    #[must_use]
    pub fn belongs_to(&self, task: FinetuningTask) -> bool {
        let is_of_any_job =
            self.tasks.is_empty() && (self.schedules() || self.topic == Topic::Checkpoints);
        self.tasks.contains(&task)
            || match task {
                FinetuningTask::Generate => is_of_any_job || self.has(Fact::Generation),
                FinetuningTask::Loop => is_of_any_job || self.has(Fact::Loop),
                _ => self.tasks.is_empty(),
            }
    }

    /// Returns the slots whose files the value chooses.
    #[must_use]
    pub fn slots(&self) -> &'static [SlotKind] {
        self.options.slots
    }

    /// Returns the keys that decide the same thing, and would win or be refused beside this one.
    #[must_use]
    pub fn rivals(&self) -> &'static [&'static str] {
        self.options.rivals
    }

    /// Returns other names that take the same values. No stored recipe has them.
    #[must_use]
    pub fn aliases(&self) -> &'static [&'static str] {
        self.options.aliases
    }

    /// Returns whether the value can change the outcome of reading and tokenising rows or tasks.
    #[must_use]
    pub fn shapes_rows(&self) -> bool {
        self.has(Fact::Rows)
    }

    /// Returns whether the value can change whether a valid recipe fits its model, adapters and
    /// rows. Whether it fits a checkpoint depends on [`Self::changes_weights`].
    #[must_use]
    pub fn affects_check(&self) -> bool {
        matches!(self.topic, Topic::Training | Topic::Evaluation | Topic::Defaults)
            && !self.has(Fact::Unchecked)
    }

    /// Returns whether the value can change the weights of the result, if only by selecting a step.
    #[must_use]
    pub fn changes_weights(&self) -> bool {
        matches!(self.topic, Topic::Training | Topic::Evaluation) && !self.has(Fact::Speed)
    }

    /// Returns whether the key decides when and where a job runs, and nothing in the trainer.
    #[must_use]
    pub fn schedules(&self) -> bool {
        matches!(self.topic, Topic::Queue | Topic::Placement)
    }

    /// Returns whether Fleetune sets the key, and no user.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        matches!(self.name, "defaults_edition" | "sweep_visions" | "vision")
    }

    /// Returns the value that a run uses, written or not. Returns `None` if the key is switched
    /// off, has no effect beside the others, or is left to an input.
    #[must_use]
    pub fn effective(&self, recipe: &Recipe) -> Option<Value> {
        let file = recipe.keys();
        let is_inherited = self.has(Fact::Inherited) && recipe.init_adapter.is_some();
        if !self.belongs_to(file.task.unwrap_or_default())
            || (is_inherited && file.written(self).is_none())
        {
            return None;
        }
        self.in_effect.map_or_else(|| file.written(self), |read| read(recipe))
    }

    /// Returns a text that is equal for two values with the same meaning.
    #[must_use]
    pub fn identity(&self, value: Option<Value>) -> String {
        let mut value = value.unwrap_or_default();
        if !self.has(Fact::Patterns) {
            value.sort_all_objects();
        }
        value.to_string()
    }

    /// Returns whether two runs use different values.
    #[must_use]
    pub fn differs(&self, a: &Recipe, b: &Recipe) -> bool {
        self.identity(self.effective(a)) != self.identity(self.effective(b))
            && !a.keys().spells_guess(b.keys(), self)
    }
}
