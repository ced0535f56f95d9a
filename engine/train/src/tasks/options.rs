//! Options of an evaluation beyond its order. A job gets them as an input file.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use fleetune_data::ModelFormat;
use fleetune_data::rows::options::{FileOptions, plain_text_in};
use fleetune_estimate::streaming::StreamingLevel;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::Recipe;
use fleetune_shared::recipe::asking::prompting_of_recipe;
use fleetune_shared::recipe::defaults::{Edition, EvalDefaults};
use fleetune_shared::recipe::sample_by::SampleBy;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer, ScorerRole};
use fleetune_shared::recipe::settings::tools::{HasTools, ToolSettings};
use fleetune_shared::recipe::validate::scorers::ScorerList;
use fleetune_shared::recipe::{Online, Prompting};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::stops::Stops;
use crate::encoder_folders::EncoderFolders;
use crate::encoder_scorer::EncoderScorer;
use crate::{EngineError, Result};

/// Options of an evaluation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct EvalOptions {
    /// Recipe whose prompt keys, rewards and scorers apply.
    pub recipe: Option<Recipe>,
    /// Replaces parts of the format, after the recipe.
    pub prompting: Prompting,
    /// Encoding of the file with the rows.
    pub encoding: Option<String>,
    /// Edition of the [defaults](Self::defaults). A job has it as a field.
    #[serde(skip)]
    pub(crate) edition: Edition,
    /// Whether a job measures its adapter without also measuring the base. It has that as a field too.
    #[serde(skip)]
    pub no_base: bool,
    /// Whether quotation marks enclose the cells of a CSV file. `None` detects it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quoting: Option<bool>,
    /// Part of a file of plain text that is a row. `None` is a line, unless it is a table or JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sample_by: Option<SampleBy>,
    /// Tokens of the blocks in which plain text is measured if a text exceeds one; `None` keeps each row whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) block_tokens: Option<usize>,
    /// File of the recipe's `chat_template_path` in UTF-8. It is read verbatim, as jobs have stored it.
    #[serde(skip)]
    pub template: Option<PathBuf>,
    /// PEFT folder of each `model` among the rewards, in their order.
    #[serde(skip)]
    pub reward_models: Vec<PathBuf>,
    /// Folder that the Python files of rewards, scorers and tools are relative to, on the user's machine.
    #[serde(skip)]
    pub reward_folder: PathBuf,
    /// Number of the first rows that are measured; `None` for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Number of rows that are drawn at random from those, the same in every evaluation; `None` for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sample: Option<NonZeroUsize>,
    /// Texts that end an answer and are not part of it. They replace the `stop` of the recipe.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) stop: Vec<String>,
    /// Rows that stand as solved examples before each question. They are read as the measured ones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) fewshot_rows: Vec<Map<String, Value>>,
    /// Whether rows that expect a label also give `acc` and `acc_norm`, with all classes as choices.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) likeliest_class: bool,
    /// Whether each answer is saved with its probability.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) probability: bool,
    /// Whether a row whose expected answer exceeds the order's token limit gets a higher one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub limit_follows_answers: bool,
    /// Whether a file is refused if a column marks some of its rows for training and others for a test.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refuses_splits: bool,
    /// Whether rows that the weights were trained on are measured too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_trained_rows: bool,
    /// Places of the rows that a training has learned whose base is measured. They are left out too.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub rows_of_training: BTreeSet<usize>,
    /// Whether an adapter may have been trained on another base.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_other_base: bool,
    /// Tools in place of the recipe's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tools: Option<ToolSettings>,
    /// Those tools once they have started. Without it, rows are read and answered without tools.
    #[serde(skip)]
    pub(crate) toolbox: Option<Toolbox>,
    /// Blocks that stream from host memory, which follow from the memory of the GPU.
    #[serde(skip)]
    pub(crate) streaming: StreamingLevel,
    /// Scorers in place of the recipe's. A job gets them as a file of their own.
    #[serde(skip)]
    pub(crate) scorers: ScorerList,
    /// Folders of the encoders among rewards and scorers.
    #[serde(skip)]
    pub(crate) encoders: EncoderFolders,
    /// Folder of the images, as the key `image_folder` names it. A job gets the images in packs.
    #[serde(skip)]
    pub(crate) image_folder: Option<String>,
}

/// Returns the options by which the file with the rows is read.
#[must_use]
pub fn file_options(options: &EvalOptions) -> FileOptions {
    let own = options.recipe.as_ref().map(|it| FileOptions::of(it.keys())).unwrap_or_default();
    let image_folder = options.image_folder.clone().or(own.image_folder);
    let sample_by = options.sample_by.or(own.sample_by);
    FileOptions {
        encoding: options.encoding.clone(),
        guesses_encoding: options.defaults().guesses_encoding,
        quoting: options.quoting,
        keeps_joined_rows: options.defaults().keeps_joined_rows,
        sample_by,
        image_folder,
        ..own
    }
}

/// Sets the part of a text file that is a row, and the tokens of the blocks of plain text; 0 keeps rows whole.
pub fn set_text_reading(
    options: &mut EvalOptions,
    unit: Option<SampleBy>,
    block_tokens: Option<usize>,
) {
    (options.sample_by, options.block_tokens) = (unit, block_tokens.filter(|it| *it > 0));
}

/// Gives an evaluation the texts that end its answers, if any are named.
pub fn set_stop(options: &mut EvalOptions, texts: Vec<String>) {
    if !texts.is_empty() {
        options.stop = texts;
    }
}

/// Sets whether an evaluation also scores the likeliest class.
pub fn set_likeliest_class(options: &mut EvalOptions, is_scored: bool) {
    options.likeliest_class = is_scored;
}

/// Makes an evaluation on a GPU stream the blocks of `level`.
pub fn set_streaming(options: &mut EvalOptions, level: StreamingLevel) {
    options.streaming = level;
}

/// Sets whether an evaluation saves the probability of each answer.
pub fn set_probability(options: &mut EvalOptions, is_saved: bool) {
    options.probability = is_saved;
}

/// Gives an evaluation the folder of its images, if one is named.
pub fn set_image_folder(options: &mut EvalOptions, folder: Option<&str>) {
    if let Some(folder) = folder {
        options.image_folder = Some(folder.to_owned());
    }
}

/// Returns what the recipe and the flags say about prompts.
#[must_use]
pub fn requested_prompting(options: &EvalOptions) -> Prompting {
    options.request()
}

impl HasScorers for EvalOptions {
    fn scorers_as(&self, role: ScorerRole) -> &[Scorer] {
        match (role, self.scorers.scorers(), &self.recipe) {
            (ScorerRole::Metric, own @ [_, ..], _) => own,
            (_, _, Some(recipe)) => recipe.scorers_as(role),
            (_, _, None) => &[],
        }
    }
}

impl HasTools for EvalOptions {
    fn tools(&self) -> Option<&ToolSettings> {
        self.tools.as_ref().or_else(|| self.recipe.as_ref()?.tools())
    }
}

/// Gives an evaluation `tools` in place of those of its recipe.
pub fn set_tools(options: &mut EvalOptions, tools: Option<ToolSettings>) {
    options.tools = tools;
}

/// Gives an evaluation its started tools. Their schemas are part of its prompts.
pub fn set_toolbox(options: &mut EvalOptions, toolbox: Option<Toolbox>) {
    options.toolbox = toolbox;
}

/// Gives an evaluation `scorers` in place of those of its recipe.
pub fn set_scorers(options: &mut EvalOptions, scorers: ScorerList) {
    options.scorers = scorers;
}

/// Gives an evaluation the folders of the encoders that its rewards and scorers name.
///
/// # Errors
/// If an encoder is missing or damaged, or cannot give its score.
pub fn set_encoders(options: &mut EvalOptions, folders: EncoderFolders) -> Result<()> {
    EncoderScorer::all(options.all_scorers(), &folders)?;
    options.encoders = folders;
    Ok(())
}

/// Returns the folders of [`set_encoders`].
#[must_use]
pub fn encoders_of(options: &EvalOptions) -> &EncoderFolders {
    &options.encoders
}

/// Returns what [`set_scorers`] has given an evaluation.
#[must_use]
pub fn own_scorers(options: &EvalOptions) -> &ScorerList {
    &options.scorers
}

impl EvalOptions {
    /// Refuses rewards and scorers that need an owner's program or host, or GPU memory, since an
    /// evaluation job is placed without regard to them.
    ///
    /// # Errors
    /// [`EngineError::input`] with the name of the reward.
    pub fn check_for_fleet(&self) -> Result<()> {
        match self.all_scorers().find(|it| !it.travels()) {
            None => Ok(()),
            Some(scorer) => Err(EngineError::input(format!(
                "{}: an evaluation job takes only built-in, encoder, `python` and `judge` {}; \
                 evaluate on your machine, without --fleet",
                scorer.title(),
                scorer.role.key()
            ))),
        }
    }

    /// Returns whether an adapter of another base is measured. That changes no score, so it is none of
    /// the [`EvalDefaults`].
    pub(crate) fn allows_other_base(&self) -> bool {
        self.allow_other_base || self.edition.allows_other_base()
    }

    /// Returns the values for what the options do not say.
    pub(super) fn defaults(&self) -> EvalDefaults {
        EvalDefaults::of(self.edition)
    }

    /// Returns whether rows that the weights were trained on are left out, if others remain.
    pub(super) fn leaves_out_trained_rows(&self) -> bool {
        self.defaults().leaves_out_trained_rows && !self.keep_trained_rows
    }

    /// Returns the options with which a training reads its tasks at `path`.
    pub(super) fn of_training(recipe: &Recipe, path: &Path, limit: Option<usize>) -> Result<Self> {
        let keys = recipe.keys();
        let mut options = Self {
            limit_follows_answers: recipe.limit_follows_answers(),
            encoding: keys.dataset_encoding.clone(),
            edition: keys.edition(),
            quoting: keys.dataset_quoting,
            image_folder: keys.image_folder.clone(),
            limit,
            scorers: ScorerList::of(recipe),
            tools: recipe.tools().cloned(),
            ..Self::default()
        };
        let has_file = recipe.evaluation.tasks.as_ref().is_some_and(|it| it.file().is_some());
        if has_file && keys.edition().default_since(2, true, false) {
            // A table stays one.
            let is_text = plain_text_in(path, &file_options(&options))?.is_some();
            options.sample_by = keys.sample_by.filter(|_| is_text);
            options.block_tokens = recipe.data.packing.splits().then_some(recipe.data.max_length);
        }
        Ok(options)
    }

    pub(crate) fn online(&self) -> Option<&Online> {
        self.recipe.as_ref()?.objective.online()
    }

    /// Returns the limit of an answer that the recipe names.
    #[must_use]
    pub fn max_new_tokens(&self) -> Option<usize> {
        let of_tasks = self.recipe.as_ref()?.named_answer_limit();
        self.online().map(|online| online.generation.max_completion_length).or(of_tasks)
    }

    /// Returns what the recipe and the flags say about prompts.
    pub(super) fn request(&self) -> Prompting {
        let of_recipe = self.recipe.as_ref().map(prompting_of_recipe);
        self.prompting.clone().over(&of_recipe.unwrap_or_default())
    }

    /// Returns the texts that end an answer. Training with rewards keeps them in it.
    pub(super) fn stops(&self) -> Stops<'_> {
        match &self.recipe {
            Some(recipe) if self.stop.is_empty() => {
                let texts = recipe.stop_strings();
                Stops { texts, are_kept: !texts.is_empty() }
            }
            _ => Stops { texts: &self.stop, are_kept: false },
        }
    }

    /// Returns the format in which a model of the format `own` is asked.
    pub(super) fn format(&self, mut own: ModelFormat) -> Result<ModelFormat> {
        if let Some(recipe) = &self.recipe {
            let mut settings = recipe.data.clone();
            settings.chat_template_path = None;
            if let Some(path) = &self.template {
                own = own.with_verbatim_template(path)?;
            }
            own = own.with_recipe(&settings)?.with(prompting_of_recipe(recipe));
            own = own.with_image_options(&recipe.image_options())?;
        }
        Ok(own.with(self.prompting.clone()))
    }
}
