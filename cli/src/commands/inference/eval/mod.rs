//! `fleetune eval`.

mod answers;
mod job;
mod list;
mod local;
mod results;
mod rows;
mod scorers;
mod several;
mod stored;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use fleetune_scheduler::internal::Directions;
use fleetune_shared::internal::{HasScorers, Scorer};
use fleetune_shared::recipe::Prompting;
use fleetune_shared::{JobLookup, Weights};
use fleetune_train::internal::{file_options, requested_prompting, set_image_folder, set_scorers};
use fleetune_train::tasks::EvalOptions;

use self::answers::AnswersFile;
pub(crate) use self::job::data_files;
pub(crate) use self::list::ListAnswers;
use self::rows::Rows;
use self::scorers::ScoredTraining;
pub(crate) use self::scorers::{
    Scoring, drop_unfit_scorers, names_of, of_flags as scorers_of_flags,
};
use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::model::{MODEL_HELP, result_in_fleet};
use crate::commands::options::prompt::PromptArgs;
use crate::commands::options::storage::{STORAGE_HELP, StorageArg};
use crate::commands::submission::SendArgs;
use crate::context::{Context, block_on, block_on_to_the_end};
use crate::fleet::{Selector, parse_weights};
use crate::output::{Output, sanitize_line};
use crate::recipe::{
    RecipeOnDisk, RewardModels, fetch_encoders, judges_of, names_adapter, pin_judges,
    pinned_scorers,
};

/// Flags that only an evaluation on this machine takes.
const LOCAL_FLAGS: [&str; 5] = ["model", "adapters", "base", "device", "quantization"];
/// Default limit of a generated answer, in tokens.
pub(crate) const MAX_NEW_TOKENS: usize = 64;

/// Measure a model and its adapters on rows of your own.
///
/// The columns of a row select what is measured. Rows with the columns that the model was trained
/// on, or with those of any training format, give loss, perplexity and exact match. Rows with
/// `text` give loss and perplexity.
///
/// Rows with `question`, `choices` and `answer` give the share whose most likely choice is the
/// answer. Rows with `question` and `answer` give the share of completions that equal the answer.
/// Rows with `question` and `pattern` give the share of completions that match the regular
/// expression.
///
/// Several models are adapters of one base, and `base` among them is the model without one.
#[derive(Debug, Args)]
pub(crate) struct Eval {
    #[arg(value_name = "MODEL", help = MODEL_HELP, conflicts_with_all = ["model", "adapters", "job", "sweep", "best"])]
    #[arg(required_unless_present_any = ["model", "adapters", "job", "sweep"])]
    named: Vec<String>,
    /// Run as a job of the fleet, on a result or a checkpoint that it stores
    ///
    /// A range such as 2-4 evaluates each of its jobs, and with --wait prints one table.
    #[arg(long, conflicts_with_all = LOCAL_FLAGS)]
    fleet: bool,
    #[arg(long, hide = true)]
    model: Option<PathBuf>,
    #[arg(long, hide = true, conflicts_with_all = LOCAL_FLAGS)]
    job: Option<Selector>,
    /// Evaluate each complete trial of this sweep as with --fleet; --wait prints one table, in the
    /// order of the sweep's ranking
    #[arg(long, value_name = "NAME")]
    #[arg(conflicts_with_all = LOCAL_FLAGS, conflicts_with_all = ["job", "answers"])]
    sweep: Option<String>,
    /// With --sweep: only this many of its best trials, or groups with `sweep_mean_over_seeds`
    #[arg(long, value_name = "COUNT", requires = "sweep")]
    #[arg(conflicts_with_all = ["job", "model", "adapters"])]
    best: Option<NonZeroUsize>,
    /// With --sweep or a range: best or latest [default: the result, or else the latest weights]
    #[arg(long, value_name = "WHICH", value_parser = parse_weights, conflicts_with_all = ["model", "adapters"])]
    weights: Option<Weights>,
    #[arg(long = "adapter", hide = true, value_name = "NAME")]
    adapters: Vec<String>,
    /// The rows: a file, or a data set of a folder or of the hub; NAME#SPLIT names a split or a slice
    /// [default split: validation, or else test]
    #[arg(long, value_name = "NAME")]
    data: PathBuf,
    /// Use only the first rows
    ///
    /// Those of a sorted file miss classes, which --sample avoids.
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Use only a random sample of the rows, which is the same in every evaluation
    #[arg(long, value_name = "COUNT", conflicts_with = "limit")]
    sample: Option<NonZeroUsize>,
    /// Encoding of a CSV file, such as shift_jis [default: the recipe's, or else detected]
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// Whether quotation marks enclose the cells of a CSV file; false reads them as text [default:
    /// the recipe's, or else detected]
    #[arg(long, value_name = "BOOL")]
    quoting: Option<bool>,
    /// Folder of the images, absolute or relative to the file of the rows [default: the recipe's, or
    /// else that file's]
    #[arg(long, value_name = "FOLDER")]
    image_folder: Option<String>,
    /// Score the completions: a kind such as rougeL, FILE.py:FUNCTION, or an entry of `scorers` in
    /// YAML or JSON; may be given several times [default: the scorers of the recipe, or else of the
    /// model's training]
    ///
    /// `--fleet` uses a job's built-in scorers, its judges, and the encoders and Python files that it
    /// has stored. On this machine, only the built-in ones apply.
    #[arg(long, value_name = "ENTRY")]
    score: Vec<String>,
    /// Build prompts with the keys of this recipe, and score the completions with its scorers and
    /// rewards
    ///
    /// The file needs no task, model or dataset, and these are not read.
    #[arg(long, value_name = "FILE")]
    recipe: Option<PathBuf>,
    #[command(flatten)]
    format: PromptArgs,
    /// Maximum number of tokens in a completion [default: the recipe's, or else 64]
    ///
    /// The recipe's value is its `max_completion_length`, or else its `eval_max_new_tokens`. With
    /// the scorers of a training, the default is its `eval_max_new_tokens`.
    #[arg(long)]
    max_new_tokens: Option<usize>,
    /// Write each prompt, reply and verdict to this file, as lines of JSON [default without --fleet:
    /// a file in the cache folder]
    ///
    /// An existing file is replaced. The file has the completions of the base only if you
    /// name `base`. The default folder, `~/.cache/fleetune/answers`, keeps up to 20 files and
    /// 256 MiB besides the newest.
    #[arg(long, value_name = "FILE")]
    answers: Option<PathBuf>,
    /// Base of the adapters, or of a merged or fully tuned model; it is measured too [default: the
    /// one that the first adapter was trained on]
    #[arg(long, value_name = "MODEL", conflicts_with = "adapters")]
    base: Option<PathBuf>,
    /// Do not measure the base beside an adapter, which halves the time
    ///
    /// Rewards and scorers are not called for the base either.
    #[arg(long)]
    no_base: bool,
    /// Device that computes
    #[arg(long, default_value = "cpu")]
    device: DeviceArg,
    #[arg(long, value_name = "FORMAT", help = STORAGE_HELP)]
    quantization: Option<StorageArg>,
    #[command(flatten, next_help_heading = "With --fleet")]
    send: SendArgs,
}

/// Settings from the flags, for a local evaluation or a job.
struct Plan {
    data: Arc<Rows>,
    options: EvalOptions,
    max_new_tokens: usize,
    /// Folder in which the programs of rewards and scorers run.
    recipe_folder: PathBuf,
    answers: Option<AnswersFile>,
    directions: Directions,
    training: ScoredTraining,
}

impl Plan {
    /// Returns a copy for one of several jobs, each of which may bring its own scorers.
    fn without_answers(&self) -> Self {
        Self {
            data: Arc::clone(&self.data),
            options: self.options.clone(),
            max_new_tokens: self.max_new_tokens,
            recipe_folder: self.recipe_folder.clone(),
            answers: None,
            directions: self.directions.clone(),
            training: self.training.clone(),
        }
    }
}

impl Eval {
    pub(crate) fn run(mut self, context: &Context) -> Result<(), Failure> {
        self.place_models(context)?;
        let plan = self.plan(context)?;
        if let Some(name) = &self.sweep {
            return block_on(Box::pin(self.run_on_sweep(context, name, plan)));
        }
        let is_range = |job: &Selector| {
            matches!(job.reference.target(), JobLookup::Range(..))
                && job.reference.weights().is_none()
        };
        match self.job.take() {
            Some(jobs) if is_range(&jobs) => {
                block_on(Box::pin(self.run_on_range(context, jobs, plan)))
            }
            Some(job) => block_on(Box::pin(self.run_in_fleet(context, job, plan))),
            None => self.send.refuse_without("--fleet").and_then(|()| self.run_here(context, plan)),
        }
    }

    /// Takes the arguments as a job, a model or adapters.
    fn place_models(&mut self, context: &Context) -> Result<(), Failure> {
        let named = std::mem::take(&mut self.named);
        let is_adapter = |name: &str| block_on_to_the_end(Box::pin(names_adapter(context, name)));
        match named.as_slice() {
            [] => {}
            [name] if self.fleet => self.job = Some(result_in_fleet(name)?),
            _ if self.fleet => {
                return Err(Failure::usage("--fleet takes one result, or a range such as 2-4"));
            }
            _ if self.weights.is_some() => {
                return Err(
                    Failure::usage("--weights needs --fleet").hint("name them as in 7@best")
                );
            }
            [name] if self.base.is_none() || !is_adapter(name)? => {
                self.model = Some(PathBuf::from(name));
            }
            _ => (self.model, self.adapters) = (self.base.take(), named),
        }
        if self.base.is_some() && self.no_base {
            return Err(Failure::usage("for a whole model, --base cannot be used with --no-base"));
        }
        Ok(())
    }

    fn plan(&self, context: &Context) -> Result<Plan, Failure> {
        if self.job.is_some() && self.answers.is_some() && !self.send.waits() {
            return Err(Failure::usage("with --fleet, --answers needs --wait")
                .hint("`fleetune answers JOB` shows the answers of an evaluation later"));
        }
        let (
            mut options,
            Scoring {
                mut scorers,
                folder: recipe_folder,
                max_new_tokens,
                directions,
                training,
                ..
            },
        ) = match &self.recipe {
            Some(path) => self.read_recipe(context, path)?,
            None => Default::default(),
        };
        if !self.score.is_empty() {
            let named = scorers::of_flags(&self.score, &recipe_folder)?;
            scorers = block_on_to_the_end(pinned_scorers(context, &named))?;
        }
        set_scorers(&mut options, scorers);
        if self.is_for_fleet() {
            options.check_for_fleet()?;
        }
        fetch_encoders(&mut options, &context.output)?;
        options.encoding = self.encoding.clone().or(options.encoding);
        options.quoting = self.quoting.or(options.quoting);
        set_image_folder(&mut options, self.image_folder.as_deref());
        let data = Arc::new(Rows::find(context, &self.data, file_options(&options))?);
        (options.prompting, options.limit) = (self.format.prompting(), self.limit);
        options.sample = self.sample;
        let max_new_tokens = self.max_new_tokens.or(options.max_new_tokens()).or(max_new_tokens);
        let max_new_tokens = max_new_tokens.unwrap_or(MAX_NEW_TOKENS);
        let answers =
            self.answers.as_ref().map(|it| AnswersFile::begin(it, &data.file)).transpose()?;
        Ok(Plan { data, options, max_new_tokens, recipe_folder, answers, directions, training })
    }

    fn is_for_fleet(&self) -> bool {
        self.job.is_some() || self.sweep.is_some()
    }

    /// Returns whether the command line says which scorers apply.
    fn names_scorers(&self) -> bool {
        !self.score.is_empty() || self.recipe.is_some()
    }

    /// Gives `plan` those scorers of a training for which `is_usable` holds, and returns the others.
    /// `training` names it in a note, as in "job 7".
    fn inherit_scorers(
        &self,
        plan: &mut Plan,
        (training, scoring): (&str, Scoring),
        is_usable: fn(&Scorer) -> bool,
        output: &Output,
    ) -> Vec<Scorer> {
        if let Some(warning) = scoring.left_out_warning("--score or --recipe") {
            output.warn(&sanitize_line(&warning));
        }
        let Scoring { mut scorers, max_new_tokens, directions, .. } = scoring;
        let others = scorers.retain(is_usable);
        if !scorers.scorers().is_empty() {
            let names = names_of(scorers.scorers());
            let text =
                format!("scoring as {training} does, with {names}; --score names other scorers");
            output.note(&sanitize_line(&text));
        }
        plan.max_new_tokens = self.max_new_tokens.or(max_new_tokens).unwrap_or(MAX_NEW_TOKENS);
        (plan.directions, plan.training) = (directions, scoring.training);
        set_scorers(&mut plan.options, scorers);
        others
    }

    /// Returns the file with the rows for weights that were asked as `trained`. Scorers of an earlier
    /// stage stay in `plan` only if they can score it.
    fn fit_to_rows(
        &self,
        plan: &mut Plan,
        trained: &Prompting,
        output: &Output,
    ) -> Result<PathBuf, Failure> {
        let rows = plan.data.file_for(&requested_prompting(&plan.options).over(trained).layout)?;
        if plan.training.is_earlier
            && let Some(warning) = drop_unfit_scorers(&mut plan.options, &rows, trained)
        {
            output.warn(&sanitize_line(&warning));
            plan.max_new_tokens = self.max_new_tokens.unwrap_or(MAX_NEW_TOKENS);
        }
        Ok(rows)
    }

    /// Returns the options that a recipe gives, and its scorers.
    fn read_recipe(
        &self,
        context: &Context,
        path: &Path,
    ) -> Result<(EvalOptions, Scoring), Failure> {
        let mut disk = RecipeOnDisk::read(path)?;
        // Its URL is a secret, which must not become an input of a job.
        disk.file.notify = None;
        block_on_to_the_end(pin_judges(context, judges_of(&mut disk.file)))?;
        let is_an_option = scorers::has_more_than_scorers(&disk.file);
        scorers::complete(&mut disk.file);
        let recipe = disk.recipe()?;
        let mut options = EvalOptions::default();
        options.encoding.clone_from(&disk.file.dataset_encoding);
        options.quoting = disk.file.dataset_quoting;
        set_image_folder(&mut options, disk.file.image_folder.as_deref());
        options.reward_folder.clone_from(&disk.folder);
        options.template = recipe.data.chat_template_path.as_ref().map(|path| disk.resolve(path));
        if is_an_option {
            options.recipe = Some(scorers::without_scorers(&recipe)?);
        }
        // No reward model is downloaded for a job that would refuse it.
        if self.is_for_fleet() {
            options.check_for_fleet()?;
        }
        let fetch = |name| block_on_to_the_end(RewardModels::fetch(context, &disk.folder, name));
        let folders = recipe.reward_scorers().iter().filter_map(Scorer::model).map(fetch);
        options.reward_models = folders.collect::<Result<_, _>>()?;
        Ok((options, Scoring::of(&recipe, &disk.folder)))
    }
}
