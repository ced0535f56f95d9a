//! `fleetune eval`.

mod answers;
mod examples;
mod job;
mod list;
mod local;
mod results;
mod rows;
mod scorers;
mod several;
mod stored;
mod subject;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use fleetune_data::internal::FileOptions;
use fleetune_proto::ErrorCode;
use fleetune_scheduler::internal::Directions;
use fleetune_shared::internal::{EVAL_NEW_TOKENS, HasKind, HasScorers, Scorer};
use fleetune_shared::recipe::{OneOrMany, Prompting};
use fleetune_shared::{JobLookup, JobRef, Weights};
use fleetune_train::internal::{
    draw_examples, file_options, requested_prompting, set_image_folder, set_likeliest_class,
    set_probability, set_scorers, set_stop,
};
use fleetune_train::tasks::EvalOptions;

use self::answers::AnswersFile;
use self::examples::TrainingSets;
pub(crate) use self::job::{data_files, layer_offloading_file};
pub(crate) use self::list::ListAnswers;
use self::rows::Rows;
use self::scorers::ScoredTraining;
pub(crate) use self::scorers::{
    Scoring, drop_unfit_scorers, names_of, of_flags as scorers_of_flags,
};
use self::subject::Subject;
use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::model::MODEL_HELP;
use crate::commands::options::prompt::PromptArgs;
use crate::commands::options::storage::{STORAGE_HELP, StorageArg};
use crate::commands::submission::SendArgs;
use crate::context::{Context, block_on, block_on_to_the_end};
use crate::fleet::{Selector, parse_weights};
use crate::limits::NUM_FEWSHOT_MAX;
use crate::output::{Output, sanitize_line};
use crate::recipe::{
    RecipeOnDisk, RewardModels, drop_idle_rpo_alpha, fetch_encoders, judges_of, names_adapter,
    pin_judges, pinned_scorers,
};

/// Flags that only an evaluation on this machine takes.
const LOCAL_FLAGS: [&str; 4] = ["model", "adapters", "base", "device"];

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
/// `base:7` is the model that job 7 started from; --recipe asks it as that job's result is asked.
#[derive(Debug, Args)]
pub(crate) struct Eval {
    #[arg(value_name = "MODEL", help = MODEL_HELP, conflicts_with_all = ["model", "adapters", "job", "sweep", "best"])]
    #[arg(required_unless_present_any = ["model", "adapters", "job", "sweep"])]
    named: Vec<String>,
    /// Run as a job of the fleet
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
    /// End a completion before this text, such as '\n'; may be given several times [default: the
    /// recipe's `stop`]
    ///
    /// `\n`, `\t` and `\\` stand for a line break, a tab and a backslash.
    #[arg(long, value_name = "TEXT", value_parser = parse_stop)]
    stop: Vec<String>,
    /// Put this many solved training rows before each question
    ///
    /// All rows and all models get the same examples, and none has the prompt of a row of --data.
    /// Each class gets an example before any gets a second. Without a chat template and without
    /// --stop, an empty line ends the completion.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 0,
        hide_default_value = true,
        alias = "num_fewshot"
    )]
    #[arg(value_parser = clap::value_parser!(u16).range(..=i64::from(NUM_FEWSHOT_MAX)))]
    num_fewshot: u16,
    /// The rows from which the examples are drawn [default: the `dataset_name` of --recipe]
    #[arg(long, value_name = "NAME", requires = "num_fewshot")]
    fewshot_data: Option<String>,
    /// For rows that expect a label, also score the likeliest class, as `acc` and `acc_norm`
    ///
    /// The classes are those of the model's training and of --data. Each costs a pass for each row.
    #[arg(long)]
    likeliest_class: bool,
    /// Save the probability of each completion, and show the accuracy of the surest rows
    #[arg(long)]
    probability: bool,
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
    #[arg(long, value_name = "FORMAT", help = STORAGE_HELP, conflicts_with_all = ["job", "sweep"])]
    quantization: Option<StorageArg>,
    #[command(flatten, next_help_heading = "With --fleet")]
    send: SendArgs,
}

/// Reads the escapes that a shell leaves in `--stop '\n'`.
fn parse_stop(text: &str) -> Result<String, &'static str> {
    let parts = text.split("\\\\").map(|part| part.replace("\\n", "\n").replace("\\t", "\t"));
    let stop = Vec::from_iter(parts).join("\\");
    if stop.is_empty() { Err("expected a text, such as '\\n'") } else { Ok(stop) }
}

/// Settings from the flags, for a local evaluation or a job.
struct Plan {
    data: Arc<Rows>,
    /// Files from which few-shot examples are drawn, and how they are read.
    training_files: (Vec<PathBuf>, FileOptions),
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
            training_files: self.training_files.clone(),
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
        match (self.job.take(), self.model.as_ref().filter(|_| self.fleet)) {
            (Some(jobs), _) if is_range(&jobs) => {
                block_on(Box::pin(self.run_on_range(context, jobs, plan)))
            }
            (Some(job), _) => block_on(Box::pin(self.run_on_result(context, job, plan))),
            (None, Some(name)) => {
                let mut plan = plan;
                if !self.names_scorers() {
                    self.inherit_builtin_scorers(context, name, &mut plan)?;
                }
                let subject =
                    Subject::of_name(context, &name.to_string_lossy(), self.quantization)?;
                block_on(Box::pin(self.run_in_fleet(context, subject, plan)))
            }
            (None, None) => {
                self.send.refuse_without("--fleet").and_then(|()| self.run_here(context, plan))
            }
        }
    }

    /// Takes the arguments as a job, a model or adapters.
    fn place_models(&mut self, context: &Context) -> Result<(), Failure> {
        let named = std::mem::take(&mut self.named);
        let is_adapter = |name: &str| block_on_to_the_end(Box::pin(names_adapter(context, name)));
        match named.as_slice() {
            [] => {}
            [name] if self.fleet => {
                self.job = block_on_to_the_end(Box::pin(result_named(context, name)))?;
                if self.job.is_some() && self.quantization.is_some() {
                    return Err(Failure::usage(
                        "--quantization cannot be used with a result of the fleet, which is evaluated as trained",
                    ));
                }
                self.model = self.job.is_none().then(|| name.into());
            }
            _ if self.fleet => {
                return Err(Failure::usage("--fleet takes one model, or a range such as 2-4"));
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
        if self.weights.is_some() && self.model.is_some() {
            return Err(Failure::usage("--weights needs a result of the fleet, such as 7"));
        }
        if self.base.is_some() && self.no_base {
            return Err(Failure::usage("for a whole model, --base cannot be used with --no-base"));
        }
        Ok(())
    }

    fn plan(&self, context: &Context) -> Result<Plan, Failure> {
        if (self.fleet || self.job.is_some()) && self.answers.is_some() && !self.send.waits() {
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
            training_sets,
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
        set_likeliest_class(&mut options, self.likeliest_class);
        set_probability(&mut options, self.probability);
        set_stop(&mut options, self.stop.clone());
        let training_files = self.training_files(context, training_sets, &options)?;
        let max_new_tokens = self.max_new_tokens.or(options.max_new_tokens()).or(max_new_tokens);
        let max_new_tokens = max_new_tokens.unwrap_or(EVAL_NEW_TOKENS);
        let answers =
            self.answers.as_ref().map(|it| AnswersFile::begin(it, &data.file)).transpose()?;
        Ok(Plan {
            data,
            training_files,
            options,
            max_new_tokens,
            recipe_folder,
            answers,
            directions,
            training,
        })
    }

    /// Returns the files from which the examples are drawn; none without `--num-fewshot`.
    fn training_files(
        &self,
        context: &Context,
        of_recipe: Option<TrainingSets>,
        options: &EvalOptions,
    ) -> Result<(Vec<PathBuf>, FileOptions), Failure> {
        if self.num_fewshot == 0 {
            return Ok(Default::default());
        }
        let named = |name| TrainingSets::named(name, file_options(options));
        let sets = self.fewshot_data.as_deref().map(named).or(of_recipe);
        let sets = sets.ok_or_else(|| {
            Failure::usage("--num-fewshot needs training rows to draw its examples from")
                .hint("name them with --fewshot-data FILE, or pass the --recipe of a training")
        })?;
        Ok((sets.files(context)?, sets.options))
    }

    fn is_for_fleet(&self) -> bool {
        self.fleet || self.job.is_some() || self.sweep.is_some()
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
        plan.max_new_tokens = self.max_new_tokens.or(max_new_tokens).unwrap_or(EVAL_NEW_TOKENS);
        (plan.directions, plan.training) = (directions, scoring.training);
        set_scorers(&mut plan.options, scorers);
        others
    }

    /// Returns the file with the rows for weights that were asked as `trained`, and gives `plan` its
    /// examples. Scorers of an earlier stage stay there only if they can score that file.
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
            plan.max_new_tokens = self.max_new_tokens.unwrap_or(EVAL_NEW_TOKENS);
        }
        if self.num_fewshot > 0 {
            let training = (&plan.training_files.0[..], &plan.training_files.1);
            draw_examples(training, &rows, self.num_fewshot.into(), trained, &mut plan.options)?;
        }
        Ok(rows)
    }

    /// Returns the options that a recipe gives, its scorers, and its training data if it names any.
    fn read_recipe(
        &self,
        context: &Context,
        path: &Path,
    ) -> Result<(EvalOptions, Scoring, Option<TrainingSets>), Failure> {
        let mut disk = RecipeOnDisk::read(path)?;
        if let Some(warning) = drop_idle_rpo_alpha(&mut disk.file) {
            context.output.notice(&warning);
        }
        // Its URL is a secret, which must not become an input of a job.
        disk.file.notify = None;
        block_on_to_the_end(pin_judges(context, judges_of(&mut disk.file)))?;
        // A run that generates has this key of its own, and keeps the text in its completions.
        let generates = disk.file.rewards.is_some() || disk.file.kind().makes_rows();
        let stop = disk.file.stop.take_if(|_| !generates);
        let is_an_option = scorers::has_more_than_scorers(&disk.file);
        let names_data = disk.file.dataset_name.is_some();
        scorers::complete(&mut disk.file);
        let recipe = disk.recipe()?;
        let mut options = EvalOptions::default();
        set_stop(&mut options, stop.as_ref().map(OneOrMany::to_vec).unwrap_or_default());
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
        let training_sets = names_data.then(|| TrainingSets::of_recipe(&recipe, &disk.folder));
        Ok((options, Scoring::of(&recipe, &disk.folder), training_sets))
    }
}

/// Returns the results that MODEL names with `--fleet`; `None` for a folder or a name of the hub. A
/// name without `job:` is a result if the user has one of that name, and else a model.
async fn result_named(context: &Context, name: &str) -> Result<Option<Selector>, Failure> {
    let Ok(reference) = name.parse::<JobRef>() else {
        return crate::recipe::result_in(Path::new(""), name);
    };
    let is_plain = reference.plain_name().is_some()
        && reference.weights().is_none()
        && reference.saved().is_none();
    let selector = Selector::of_result(reference);
    let may_be_model =
        name.contains('/') || Path::new(name).exists() || JobRef::of_base(name).is_some();
    if !(is_plain && may_be_model) {
        return Ok(Some(selector));
    }
    match selector.resolve_one(&context.client()?).await {
        Err(Failure::Error(why)) if why.code == ErrorCode::NotFound.as_str() => Ok(None),
        found => found.map(|_| Some(selector)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_text_takes_the_escapes_that_a_shell_leaves() {
        let found = [r"\n", "\n", r"a\tb\\n", r"\d"].map(|text| parse_stop(text).unwrap());
        assert_eq!(found, ["\n", "\n", "a\tb\\n", r"\d"]);
        assert!(parse_stop("").is_err());
    }
}
