//! The one request for an evaluation, and the job that it becomes.
//!
//! ```text
//!   flags ──┐                        ┌─▶ this process
//!           ├─▶ EvalRequest ─▶ rows ─┤
//!   stage ──┘                        └─▶ job, with its EvalWeights
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_data::rows::options::FileOptions;
use fleetune_estimate::eval_job::MeasuredWeights;
use fleetune_scheduler::compare::direction::Directions;
use fleetune_shared::job::EVAL_NEW_TOKENS;
use fleetune_shared::recipe::Prompting;
use fleetune_shared::recipe::settings::scorer::{HasScorers, encoder_names};
use fleetune_shared::recipe::settings::tools::{HasTools, TOOL_EVAL_NEW_TOKENS};
use fleetune_shared::{Input, InputRole, InputSlot, JobSpec};
use fleetune_train::tasks::fewshot_draw::draw_examples;
use fleetune_train::tasks::images::task_tokens;
use fleetune_train::tasks::job_files::{write_learned_among, write_option_files};
use fleetune_train::tasks::options::{file_options, requested_prompting, set_scorers};
use fleetune_train::tasks::read::file_options_of;
use fleetune_train::tasks::{EvalOptions, TaskSet};

use super::code::python_inputs;
use super::examples::TrainingSets;
use super::keys::EvalKeys;
use super::rows::Rows;
use super::scorers::{ScoredTraining, Scoring, drop_unfit_scorers};
use super::tools::DefaultTools;
use crate::Failure;
use crate::commands::submission::Submitter;
use crate::context::Context;
use crate::recipe::{CodeSource, InputFile, TextReading, encoder_inputs, packed_rows};

/// Rows and options of an evaluation.
#[derive(Clone)]
pub(crate) struct EvalRequest {
    pub(crate) keys: EvalKeys,
    pub(super) data: Arc<Rows>,
    /// Files from which few-shot examples are drawn, and how they are read; `None` until they are known.
    pub(crate) examples: Option<(Vec<PathBuf>, FileOptions)>,
    pub(crate) options: EvalOptions,
    /// Folder that the paths in `keys` are relative to.
    pub(super) folder: PathBuf,
    /// Tools of the recipe or the training. After [`Self::choose_tools`], their source is that of the chosen ones.
    pub(super) tools: DefaultTools,
    /// Limit of tokens that comes with the scorers.
    scoring_tokens: Option<usize>,
    pub(crate) directions: Directions,
    pub(super) training: ScoredTraining,
    /// Unit and block size of plain text in `--recipe`.
    pub(super) text_of_recipe: TextReading,
}

/// Weights of an evaluation job, with their files on this machine. A stage gets those of its result when it begins.
pub(crate) struct EvalWeights {
    pub(crate) measured: MeasuredWeights,
    /// Files that the coordinator may lack.
    pub(crate) files: Vec<InputFile>,
    pub(crate) is_adapter: bool,
    /// Inputs of the training whose scorers apply; `None` if the scorers' files are on this machine.
    pub(crate) scorer_inputs: Option<Vec<Input>>,
}

impl EvalRequest {
    /// Finds the `rows` and any `fewshot_data`, whose names are relative to `folder`. `options` are those of a
    /// recipe, or the defaults.
    pub(crate) async fn new(
        context: &Context,
        keys: &EvalKeys,
        (folder, rows): (&Path, &Path),
        mut options: EvalOptions,
    ) -> Result<Self, Failure> {
        keys.apply(&mut options);
        let data = Arc::new(Rows::find(context, (folder, rows), file_options(&options)).await?);
        let mut examples = None;
        if let Some(name) = &keys.fewshot_data {
            let sets = TrainingSets::named((folder, name), file_options(&options));
            examples = Some(sets.files(context).await?);
        }
        let (keys, directions, training) =
            (keys.clone(), Directions::default(), ScoredTraining::default());
        let text_of_recipe = TextReading::default();
        Ok(Self {
            keys,
            data,
            examples,
            options,
            folder: folder.into(),
            tools: DefaultTools::default(),
            scoring_tokens: None,
            directions,
            training,
            text_of_recipe,
        })
    }

    /// Takes the scorers of a recipe or a training, with their limit of tokens unless the request has one.
    pub(crate) fn score_with(&mut self, scoring: Scoring) {
        let Scoring { scorers, folder, max_new_tokens, directions, training, .. } = scoring;
        set_scorers(&mut self.options, scorers);
        self.scoring_tokens = self.options.max_new_tokens().or(max_new_tokens);
        (self.options.reward_folder, self.directions, self.training) =
            (folder, directions, training);
    }

    /// Returns the most tokens of a completion, if the user, a recipe or a training has set that.
    fn named_limit(&self) -> Option<usize> {
        self.keys.max_new_tokens.or(self.tools.max_new_tokens).or(self.scoring_tokens)
    }

    /// Returns the most tokens of a completion. Unless it is named, a row that expects more gets more.
    pub(crate) fn max_new_tokens(&self) -> usize {
        let has_tools = self.tools.has_any || self.options.tools().is_some();
        self.named_limit().unwrap_or(if has_tools { TOOL_EVAL_NEW_TOKENS } else { EVAL_NEW_TOKENS })
    }

    /// Returns the file with the rows for weights that were asked as `trained`.
    pub(super) fn rows_for(&self, trained: &Prompting) -> Result<PathBuf, Failure> {
        let layout = requested_prompting(&self.options).over(trained).layout;
        self.data.file_for(&file_options(&self.options).for_layout(&layout))
    }

    /// Returns the file of [`Self::rows_for`], and draws the few-shot examples.
    /// Scorers of an earlier stage stay only if they can score that file; `warn` hears of the others.
    pub(crate) fn fit_to_rows(
        &mut self,
        trained: &Prompting,
        warn: impl FnOnce(&str),
    ) -> Result<PathBuf, Failure> {
        let rows = self.rows_for(trained)?;
        if self.training.is_earlier
            && let Some(warning) = drop_unfit_scorers(&mut self.options, &rows, trained)
        {
            warn(&warning);
            self.scoring_tokens = None;
        }
        self.options.limit_follows_answers = self.named_limit().is_none();
        if let (count @ 1.., Some((files, of_file))) = (self.keys.num_fewshot, &self.examples) {
            draw_examples((files, of_file), &rows, count.into(), trained, &mut self.options)?;
        }
        Ok(rows)
    }

    /// Returns the job, without a name, that measures `weights` on the result of [`Self::fit_to_rows`].
    /// `tasks` is the preview of those `rows`. The job's files are in `scratch` until it is submitted.
    pub(crate) fn job(
        &self,
        (rows, tasks): (&Path, &TaskSet),
        weights: EvalWeights,
        submitter: &mut Submitter,
        scratch: &Path,
    ) -> Result<JobSpec, Failure> {
        let EvalWeights { mut measured, mut files, is_adapter, scorer_inputs } = weights;
        for file in &mut files {
            if let Some(private) = file.folder_of_private_prompts() {
                let out = tempfile::tempdir_in(scratch).map_err(|it| Failure::io(scratch, &it))?;
                let path = write_learned_among(private, tasks, &out.keep())?;
                *file = InputFile::new(file.role, path, None)?;
            }
        }
        // A job has the option only where it can change a score.
        let mut options = self.options.clone();
        options.limit_follows_answers &=
            tasks.may_raise_limit(&self.options, self.max_new_tokens());
        files.extend(data_files(rows, file_options_of(tasks), &options, scratch)?);
        measured.no_base = is_adapter && self.keys.no_base;
        let here = || CodeSource::Folder(self.options.reward_folder.clone());
        let of_scorers = scorer_inputs.map_or_else(here, CodeSource::Job);
        let (mut inputs, local) =
            python_inputs(&self.options, [&of_scorers, &self.tools.source], submitter)?;
        files.extend(local);
        match &of_scorers {
            CodeSource::Job(of_training) => inputs.extend(self.stored_encoders(of_training)),
            CodeSource::Folder(_) => files.extend(encoder_inputs(&self.options)?),
        }
        let mut longest = task_tokens(tasks, &options, measured.visions.first())?;
        for vision in measured.visions.iter().skip(1) {
            longest = longest.max(task_tokens(tasks, &options, Some(vision))?);
        }
        inputs.extend(submitter.uploads.add(files));
        let max_new_tokens = u32::try_from(self.max_new_tokens()).unwrap_or(u32::MAX);
        Ok(measured.job(inputs, max_new_tokens, Some(longest)))
    }

    /// Returns the encoders of the scorers among the inputs of a training.
    fn stored_encoders(&self, of_training: &[Input]) -> Vec<Input> {
        let names = encoder_names(self.options.eval_scorers()).into_iter();
        let filling = |slot| of_training.iter().filter(move |input| input.fills(&slot)).cloned();
        names.map(|name| InputSlot::RewardModel(name.into())).flat_map(filling).collect()
    }
}

/// Returns the scorers and the options, if there are any, and the rows with their packs of images.
fn data_files(
    data: &Path,
    of_file: &FileOptions,
    options: &EvalOptions,
    scratch: &Path,
) -> Result<Vec<InputFile>, Failure> {
    // The checks of a large file read only its first rows, so the job would fail late.
    of_file.refuse_guess(data)?;
    let mut files = Vec::new();
    let rows = packed_rows(data, of_file)?;
    for (path, name) in write_option_files(options, scratch)? {
        files.push(InputFile::new(InputRole::Data, path, Some(name.into()))?);
    }
    for path in rows {
        files.push(InputFile::new(InputRole::Data, path, None)?);
    }
    Ok(files)
}
