//! `fleetune eval`.

mod answers;
mod code;
mod earlier;
mod examples;
mod job;
mod keys;
mod later_training;
mod list;
mod local;
mod of_versions;
mod request;
pub(crate) mod results;
mod rows;
mod scorers;
mod several;
mod stored;
mod subject;
mod text;
mod tool_choice;
mod tools;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_shared::recipe::OneOrMany;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer};
use fleetune_shared::{JobLookup, Weights};
use fleetune_train::tasks::EvalOptions;
use fleetune_train::tasks::options::{set_image_folder, set_stop};

use self::answers::AnswersFile;
use self::examples::TrainingSets;
pub(crate) use self::keys::EvalKeys;
pub(crate) use self::list::ListAnswers;
pub(crate) use self::of_versions::{Contender, GateArgs, evaluate_versions};
pub(crate) use self::request::{EvalRequest, EvalWeights};
pub(crate) use self::scorers::{Scoring, names_of, of_flags as scorers_of_flags};
use self::subject::Subject;
use self::tools::DefaultTools;
use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::model::MODEL_HELP;
use crate::commands::options::overwrite::OverwriteArgs;
use crate::commands::options::storage::StorageArg;
use crate::commands::submission::SendArgs;
use crate::context::{Context, block_on, block_on_to_the_end};
use crate::fleet::{Selector, parse_weights};
use crate::output::{Output, sanitize_line};
use crate::recipe::{
    CodeSource, RecipeOnDisk, RewardModels, TextReading, drop_idle_rpo_alpha, fetch_encoders,
    judges_of, names_adapter, pin_judges, pinned_scorers, result_named,
};

/// Flags that only an evaluation on this machine takes.
const LOCAL_FLAGS: [&str; 2] = ["base", "device"];

/// Measure a model and its adapters on rows of your own.
///
/// The columns of a row select what is measured. Rows with the columns that the model was trained
/// on, or with those of any training format, give loss, perplexity and exact match. Rows with
/// `text` give loss and perplexity. Plain text is read as in the model's training.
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
    #[arg(value_name = "MODEL", help = MODEL_HELP, conflicts_with_all = ["sweep", "best"])]
    #[arg(required_unless_present = "sweep")]
    named: Vec<String>,
    /// Run as a job of the fleet
    ///
    /// A range such as 2-4 evaluates each of its jobs, and with --wait prints one table.
    #[arg(long, conflicts_with_all = LOCAL_FLAGS)]
    fleet: bool,
    // The roles of MODEL and `--base`, which `place_models` assigns.
    #[arg(skip)]
    model: Option<PathBuf>,
    #[arg(skip)]
    adapters: Vec<String>,
    #[arg(skip)]
    job: Option<Selector>,
    /// Evaluate each complete trial of this sweep as with --fleet; --wait prints one table, in the
    /// order of the sweep's ranking
    #[arg(long, value_name = "NAME")]
    #[arg(conflicts_with_all = LOCAL_FLAGS, conflicts_with = "answers")]
    sweep: Option<String>,
    /// With --sweep: only this many of its best trials, or groups with `sweep_mean_over_seeds`
    #[arg(long, value_name = "COUNT", requires = "sweep")]
    best: Option<NonZeroUsize>,
    /// With --sweep or a range: best or latest [default: the result, or else the latest weights]
    #[arg(long, value_name = "WHICH", value_parser = parse_weights)]
    weights: Option<Weights>,
    /// With --sweep or a range: also evaluate the jobs that have an equal evaluation already
    ///
    /// Evaluations are equal if their weights, rows, options, scorers and tools are. Without this flag, an equal one
    /// keeps its name, tags and priority. A test without the base is repeated if no other listed test has
    /// measured that base. A single job is always evaluated anew.
    #[arg(long)]
    rerun: bool,
    /// The rows: a file, or a data set of a folder or of the hub; NAME#SPLIT names a split or a slice
    /// [default split: test, or else validation]
    #[arg(long, value_name = "NAME")]
    data: PathBuf,
    /// Score the completions: a kind such as rougeL, FILE.py:FUNCTION, or an entry of `scorers` in
    /// YAML or JSON; may be given several times [default: the scorers of the recipe, or else of the
    /// model's training]
    ///
    /// `--fleet` uses a job's built-in scorers, its judges, and the encoders and Python files that it
    /// has stored. On this machine, only the built-in ones apply.
    #[arg(long, value_name = "ENTRY")]
    score: Vec<String>,
    /// Build prompts with the keys of this recipe, give the model its tools, and score the completions
    /// with its scorers and rewards
    ///
    /// The file needs no task, model or dataset, and these are not read.
    #[arg(long, value_name = "FILE")]
    recipe: Option<PathBuf>,
    #[command(flatten)]
    keys: EvalKeys,
    /// Write each prompt, reply and verdict to this file, as lines of JSON [default without --fleet:
    /// a file in the cache folder]
    ///
    /// The file has the completions of the base only if you name `base`. The default folder,
    /// `~/.cache/fleetune/answers`, keeps up to 20 files and 256 MiB besides the newest.
    #[arg(long, value_name = "FILE")]
    answers: Option<PathBuf>,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    /// Base of the adapters, or of a merged or fully tuned model; it is measured too [default: the
    /// one that the first adapter was trained on]
    #[arg(long, value_name = "MODEL")]
    base: Option<PathBuf>,
    /// Device that computes
    #[arg(long, default_value = "cpu")]
    device: DeviceArg,
    /// Storage of the base in memory [default: as-trained]
    #[arg(long, value_name = "FORMAT", conflicts_with = "sweep")]
    quantization: Option<StorageArg>,
    #[command(flatten, next_help_heading = "With --fleet")]
    send: SendArgs,
}

/// Request of the flags, with the file for its answers.
struct Plan {
    request: EvalRequest,
    answers: Option<AnswersFile>,
}

/// What `--recipe` gives an evaluation.
#[derive(Default)]
struct OfRecipe {
    options: EvalOptions,
    scoring: Scoring,
    tools: DefaultTools,
    /// Its training data, if it names any.
    training_sets: Option<TrainingSets>,
    text: TextReading,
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
                    self.inherit_builtin_scorers(context, name, &mut plan.request)?;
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
        if self.base.is_some() && self.keys.no_base {
            return Err(Failure::usage("for a whole model, --base cannot be used with --no-base"));
        }
        Ok(())
    }

    fn plan(&self, context: &Context) -> Result<Plan, Failure> {
        if self.fleet && self.answers.is_some() && !self.send.waits() {
            return Err(Failure::usage("with --fleet, --answers needs --wait")
                .hint("`fleetune answers JOB` shows the answers of an evaluation later"));
        }
        let OfRecipe { options, mut scoring, tools, training_sets, text } = match &self.recipe {
            Some(path) => self.read_recipe(context, path)?,
            None => OfRecipe::default(),
        };
        if !self.score.is_empty() {
            let named = scorers::of_flags(&self.score, &scoring.folder)?;
            scoring.scorers = block_on_to_the_end(pinned_scorers(context, &named))?;
        }
        let rows = (Path::new(""), self.data.as_path());
        let mut request =
            block_on_to_the_end(EvalRequest::new(context, &self.keys, rows, options))?;
        request.score_with(scoring);
        (request.text_of_recipe, request.tools) = (text, tools);
        if self.is_for_fleet() {
            request.options.check_for_fleet()?;
        }
        fetch_encoders(&mut request.options, &context.output)?;
        if self.keys.num_fewshot > 0 && request.examples.is_none() {
            let sets = training_sets.ok_or_else(|| {
                Failure::usage("--num-fewshot needs training rows to draw its examples from").hint(
                    "name these rows with --fewshot-data FILE, or pass the --recipe of a training",
                )
            })?;
            request.examples = Some(block_on_to_the_end(sets.files(context))?);
        }
        let begin =
            |path| AnswersFile::begin(path, self.overwrite, self.inputs(&request), context.output);
        let answers = self.answers.as_deref().map(begin);
        Ok(Plan { answers: answers.transpose()?, request })
    }

    /// Returns the files with the rows, the examples, the keys and the weights of an evaluation.
    fn inputs<'a>(&'a self, request: &'a EvalRequest) -> Vec<&'a Path> {
        let examples = request.examples.iter().flat_map(|(files, _)| files);
        let rows = [&self.data, &request.data.file].into_iter().chain(examples);
        let others = [&self.recipe, &request.options.template, &self.model, &self.base];
        rows.chain(others.into_iter().flatten()).map(PathBuf::as_path).collect()
    }

    fn is_for_fleet(&self) -> bool {
        self.fleet || self.sweep.is_some()
    }

    /// Returns whether the command line says which scorers apply.
    fn names_scorers(&self) -> bool {
        !self.score.is_empty() || self.recipe.is_some()
    }

    fn read_recipe(&self, context: &Context, path: &Path) -> Result<OfRecipe, Failure> {
        let mut disk = RecipeOnDisk::read(path)?;
        if let Some(warning) = drop_idle_rpo_alpha(&mut disk.file) {
            context.output.notice(&warning);
        }
        // Its URL is a secret, which must not become an input of a job.
        disk.file.notify = None;
        block_on_to_the_end(pin_judges(context, judges_of(&mut disk.file)))?;
        // A run that generates has this key of its own, and keeps the text in its completions.
        let generates = disk.file.has_rewards() || disk.file.kind().makes_rows();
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
        let template = recipe.data.chat_template_path.as_ref().map(|path| disk.resolve(path));
        options.template = template.as_deref().map(crate::recipe::decoded_template).transpose()?;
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
        Ok(OfRecipe {
            options,
            scoring: Scoring::of(&recipe, &disk.folder),
            tools: DefaultTools::of(&recipe, CodeSource::Folder(disk.folder.clone())),
            training_sets,
            text: TextReading::of(&disk.file),
        })
    }
}

/// Gives `request` those scorers of a training for which `is_usable` holds, and returns the others.
/// `training` names it in a note, as in "job 7".
fn inherit_scorers(
    request: &mut EvalRequest,
    (training, mut scoring): (&str, Scoring),
    is_usable: fn(&Scorer) -> bool,
    output: &Output,
) -> Vec<Scorer> {
    if let Some(warning) = scoring.left_out_warning("--score or --recipe") {
        output.warn(&sanitize_line(&warning));
    }
    let others = scoring.scorers.retain(is_usable);
    if !scoring.scorers.scorers().is_empty() {
        let names = names_of(scoring.scorers.scorers());
        let text = format!("scoring as {training} does, with {names}; --score names other scorers");
        output.note(&sanitize_line(&text));
    }
    request.score_with(scoring);
    others
}
