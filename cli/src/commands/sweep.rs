//! `fleetune sweep`.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use fleetune_proto::{Client, ErrorCode};
use fleetune_scheduler::sweep::{SweepError, Trial, Values, expand, prepare, with_values};
use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::view::{JobFilter, JobPhase, JobSummary};
use fleetune_shared::{
    BlobHash, ByteSize, Device, JobId, Recipe, RequestId, StepMetrics, SweepChange, SweepInputs,
    SweepSpec, SweepView, Work,
};
use serde_json::{Value, json};

use crate::Failure;
use crate::context::Context;
use crate::fleet::{own_user, show_sweep, submit, with_uploads};
use crate::hub::ModelFiles;
use crate::import::read_sweep;
use crate::output::{Output, Progress, Show, Style, SweepList, SweepTable, Table, sanitize_line};
use crate::plot::{self, TrialCurve};
use crate::recipe::{RecipeOnDisk, ResolvedRecipe, upload};

/// Searches for the best values of a recipe's `sweep`. The coordinator chooses the trials, sizes each
/// on its own, and compares them on held-out rows.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Sweep {
    #[command(subcommand)]
    action: Option<SweepAction>,
    /// The recipe; its `sweep` lists the values for each key
    #[arg(required = true)]
    recipe: Option<PathBuf>,
    /// Take the `sweep` from this file instead, which may be a sweep configuration of W&B
    #[arg(long, value_name = "FILE")]
    sweep_file: Option<PathBuf>,
    /// Wait until the sweep has ended, then show its trials
    #[arg(long)]
    wait: bool,
    /// Show the first trials and the memory that each needs; send nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not read the data before it is uploaded
    #[arg(long)]
    skip_check: bool,
    /// User whose fair share the jobs count towards [default: the current user]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
}

#[derive(Debug, Subcommand)]
enum SweepAction {
    /// List all sweeps, newest first
    List,
    /// Show a sweep's trials, best first
    Show {
        /// The sweep's name
        name: String,
    },
    /// Begin no more trials; those that run are not stopped
    Pause {
        /// The sweep's name
        name: String,
    },
    /// Continue after a pause
    Resume {
        /// The sweep's name
        name: String,
    },
    /// Cancel a sweep and all its trials
    Cancel {
        /// The sweep's name
        name: String,
    },
    /// Add trials to a sweep, also after it has ended
    Extend {
        /// The sweep's name
        name: String,
        /// Number of additional trials
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1000))]
        trials: u64,
    },
    /// Show the recipe with the best values
    Best {
        /// The sweep's name
        name: String,
        /// Submit it as a job that trains on all rows, including those held out by the sweep
        #[arg(long)]
        submit: bool,
    },
    /// Plot learning curves, parameters and results
    Plot {
        /// The sweep's name
        name: String,
        /// File to write; its name ends with .svg or .png
        #[arg(long, short)]
        out: PathBuf,
    },
}

impl Sweep {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self { action: Some(action), .. } => action.run(context).await,
            Self { recipe: Some(recipe), sweep_file, wait, dry_run, skip_check, user, .. } => {
                let output = &context.output;
                let mut disk = RecipeOnDisk::read(&recipe)?;
                if let Some(path) = sweep_file {
                    let text = std::fs::read_to_string(&path);
                    let text = text.map_err(|error| Failure::io(&path, &error))?;
                    let (sweep, notes) = read_sweep(&text)?;
                    disk.file.sweep = Some(sweep);
                    notes.iter().for_each(|note| output.note(note));
                }
                disk.fetch(context, ModelFiles::All).await?;
                if prepare(&mut disk.file).map_err(refused)? {
                    output.note(
                        "5 % of the rows are held out to compare the trials; `test_split_size` or \
                         `eval_dataset` chooses others",
                    );
                }
                let planned = plan(&disk)?;
                if let Some((_, first)) = planned.first().filter(|_| !skip_check) {
                    super::data::check_before_submit(first, output)?;
                }
                if dry_run {
                    return output.show(&Plans(&planned));
                }
                let client = context.client()?;
                let name = start(&client, &disk, user, output).await?;
                if wait {
                    return wait_for(&client, &name, output).await;
                }
                output.note(&format!("`fleetune sweep show {name}` compares its trials"));
                output.show(&Started(&name))
            }
            _ => Err(Failure::usage("a recipe is missing")),
        }
    }
}

impl SweepAction {
    async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let (name, change) = match self {
            Self::List => return output.show(&SweepList(client.sweeps().await?)),
            Self::Show { name } => {
                return show_sweep(&client, &table(&client, &name).await?, output).await;
            }
            Self::Best { name, submit } => return best(&client, &name, submit, output).await,
            Self::Plot { name, out } => return plot(&client, &name, &out, output).await,
            Self::Pause { name } => (name, SweepChange::Pause),
            Self::Resume { name } => (name, SweepChange::Resume),
            Self::Cancel { name } => (name, SweepChange::Cancel),
            Self::Extend { name, trials } => (name, SweepChange::Extend { trials }),
        };
        output.show(&SweepList(vec![client.change_sweep(&name, change).await?]))
    }
}

fn refused(error: SweepError) -> Failure {
    Failure::new("recipe", error.to_string())
}

/// Returns the trials that do not depend on results, each with its own estimate.
pub(super) fn plan(disk: &RecipeOnDisk) -> Result<Vec<(Trial, ResolvedRecipe)>, Failure> {
    let trials = expand(&disk.file).map_err(refused)?;
    let plan = |trial: Trial| {
        let recipe: Recipe = trial.recipe.clone();
        Ok((trial, ResolvedRecipe::new(disk, recipe)?))
    };
    trials.into_iter().map(plan).collect()
}

/// Keys whose values decide which files a trial reads.
const FILE_KEYS: [&str; 7] = [
    "chat_template_path",
    "dataset_config",
    "dataset_name",
    "dataset_split",
    "eval_dataset",
    "init_adapter",
    "model_name_or_path",
];

/// Uploads the files of a sweep and submits it. Returns its name.
pub(super) async fn start(
    client: &Client,
    disk: &RecipeOnDisk,
    user: Option<String>,
    output: &Output,
) -> Result<String, Failure> {
    let user = match user {
        Some(user) => user,
        None if client.is_identified() => String::new(),
        None => own_user(),
    };
    let request = RequestId(uuid::Uuid::new_v4().to_string());
    with_uploads(client, async |client| {
        let spec = specify(client, disk, &mut HashMap::new(), output).await?;
        Ok(client.start_sweep(&request, SweepSpec { user: user.clone(), ..spec }).await?)
    })
    .await
}

/// Uploads the files of a sweep and returns its specification, without a user.
pub(super) async fn specify(
    client: &Client,
    disk: &RecipeOnDisk,
    sent: &mut HashMap<PathBuf, (BlobHash, ByteSize)>,
    output: &Output,
) -> Result<SweepSpec, Failure> {
    let mut inputs = Vec::new();
    for values in file_values(&disk.file)? {
        let recipe = with_values(&disk.file, &values).map_err(refused)?;
        let planned = ResolvedRecipe::new(disk, recipe)?;
        let files = upload(client, &planned.inputs()?, sent, output).await?;
        inputs.push(SweepInputs { values, files, model: planned.spec.clone() });
    }
    // The template is uploaded with the model.
    let recipe = RecipeFile { chat_template_path: None, ..disk.file.clone() };
    let name = disk.file.name.clone().unwrap_or_else(|| "sweep".into());
    Ok(SweepSpec { name, user: String::new(), recipe, inputs })
}

/// Returns every combination of the swept keys that name files.
fn file_values(file: &RecipeFile) -> Result<Vec<Values>, Failure> {
    let parameters = file.sweep.iter().flat_map(|sweep| &sweep.parameters);
    let mut combinations = vec![Values::new()];
    for (key, values) in parameters.filter(|(key, _)| FILE_KEYS.contains(&key.as_str())) {
        let choices = values.choices().ok_or_else(|| {
            Failure::new("recipe", format!("recipe: sweep key `{key}` is a range, expected a list"))
        })?;
        let with = |before: &Values, value: &Value| {
            let mut values = before.clone();
            values.insert(key.clone(), value.clone());
            values
        };
        combinations = combinations
            .iter()
            .flat_map(|before| choices.iter().map(|value| with(before, value)))
            .collect();
    }
    Ok(combinations)
}

/// Returns a sweep with its jobs.
pub(super) async fn table(client: &Client, name: &str) -> Result<SweepTable, Failure> {
    let sweep = match client.sweep(name).await {
        Err(error) if error.code == ErrorCode::NotFound => {
            let names: Vec<String> = client.sweeps().await?.into_iter().map(|it| it.name).collect();
            let failure = Failure::new("not_found", format!("no sweep is named `{name}`"));
            return Err(match names.as_slice() {
                [] => failure.hint("`fleetune sweep RECIPE` starts one"),
                names => failure.hint(format!("the latest are: {}", names.join(", "))),
            });
        }
        sweep => sweep?,
    };
    let filter = JobFilter { sweep: Some(name.to_owned()), ..JobFilter::default() };
    Ok(SweepTable::new(sweep, client.jobs(filter).await?.jobs))
}

/// Polling interval for a sweep.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until a sweep has ended, and shows its trials. Returns an error if none is complete.
async fn wait_for(client: &Client, name: &str, output: &Output) -> Result<(), Failure> {
    let mut progress = Progress::steps(output, "sweep");
    let mut phases: BTreeMap<JobId, JobPhase> = BTreeMap::new();
    let found = loop {
        let found = table(client, name).await?;
        for job in found.jobs() {
            if phases.insert(job.id, job.phase) != Some(job.phase) {
                progress.suspend(|| output.note(&format_progress(job)));
            }
        }
        let SweepView { trials, trials_max, phase, .. } = &found.sweep;
        if phase.is_final() {
            break found;
        }
        let ended = trials.iter().filter(|it| !it.results.is_empty() || it.excluded.is_some());
        progress.at(ended.count() as u64, *trials_max, "trials with results");
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            _ = tokio::signal::ctrl_c() => {
                progress.clear();
                let text = format!("the sweep continues, see `fleetune sweep show {name}`");
                return Err(Failure::Interrupted(Some(text)));
            }
        }
    };
    progress.clear();
    let best = found.sweep.best().is_some();
    show_sweep(client, &found, output).await?;
    match best {
        true => Ok(()),
        false => Err(Failure::new("job_failed", "no trial of the sweep is complete")),
    }
}

fn format_progress(job: &JobSummary) -> String {
    let keys = job.sweep_keys.iter().map(|(k, v)| sanitize_line(&format!("{k}={v}")));
    let keys: Vec<String> = keys.collect();
    let agent = job.agent.as_ref().map_or_else(String::new, |agent| format!(" on {agent}"));
    format!("job {} ({}) {}{agent}", job.id, keys.join(" "), job.phase.as_str())
}

/// Keys of the evaluation, without meaning for a run on all rows.
const EVALUATION_KEYS: [&str; 9] = [
    "early_stopping_patience",
    "early_stopping_threshold",
    "eval_on_start",
    "eval_steps",
    "eval_strategy",
    "greater_is_better",
    "load_best_model_at_end",
    "metric_for_best_model",
    "per_device_eval_batch_size",
];

/// Shows the recipe of the best trial, or submits it.
async fn best(client: &Client, name: &str, send: bool, output: &Output) -> Result<(), Failure> {
    let found = table(client, name).await?;
    let best = found.sweep.best().and_then(|best| best.job).ok_or_else(|| {
        Failure::new("not_found", format!("no trial of `{name}` is complete yet"))
            .hint(format!("`fleetune sweep show {name}` shows its state"))
    })?;
    let job = client.job(best).await?;
    let mut recipe: Value = serde_json::from_str(&job.recipe_json).unwrap_or_default();
    if let Some(keys) = recipe.as_object_mut() {
        keys.insert("name".into(), format!("{name}-best").into());
        if keys.remove("test_split_size").is_some() {
            EVALUATION_KEYS.iter().for_each(|key| _ = keys.remove(*key));
        }
    }
    if !send {
        return output.show(&BestRecipe { job: best, recipe });
    }
    let recipe = RecipeFile::from_value(recipe).and_then(Recipe::try_from)?;
    let recipe = recipe.fit_model(&job.model)?;
    let (name, priority) = (recipe.name.clone(), recipe.priority);
    let work = Work::Train { recipe: Box::new(recipe) };
    let spec = fleetune_shared::JobSpec {
        name,
        priority,
        user: String::new(),
        sweep: None,
        sweep_keys: BTreeMap::new(),
        estimates: fleetune_estimate::estimate_work(&work, &job.model),
        work,
        inputs: job.inputs,
        model: job.model,
    };
    let submitted = submit(client, &[spec]).await?;
    submitted.refusal(output.style_notes())?;
    output.show(&submitted)
}

/// Maximum number of trials with a learning curve in a plot. The best are drawn.
const CURVES_MAX: usize = 100;

/// Plots a sweep.
async fn plot(client: &Client, name: &str, out: &Path, output: &Output) -> Result<(), Failure> {
    let sweep = table(client, name).await?.sweep;
    let mut curves = Vec::new();
    for trial in sweep.ranked().into_iter().take(CURVES_MAX) {
        let Some(job) = sweep.trials[trial].job else { continue };
        // The job may have been removed since.
        let metrics = client.metrics(job).await.unwrap_or_default();
        let value = |step: &StepMetrics| Some((step.step as f64, *step.extra.get(&sweep.metric)?));
        curves.push(TrialCurve { trial, points: metrics.iter().filter_map(value).collect() });
    }
    plot::write(&plot::sweep(&sweep, curves), out)?;
    output.note(&format!("wrote {}", out.display()));
    Ok(())
}

/// Recipe with the best values.
struct BestRecipe {
    job: JobId,
    recipe: Value,
}

impl Show for BestRecipe {
    fn table(&self, _style: Style) -> String {
        let keys = self.recipe.as_object().into_iter().flatten();
        let lines = keys.map(|(key, value)| sanitize_line(&format!("{key}: {value}")));
        let lines: Vec<String> = lines.collect();
        format!("# job {}\n{}", self.job, lines.join("\n"))
    }

    fn json(&self) -> Value {
        json!({"job": self.job, "recipe": self.recipe})
    }

    fn quiet(&self) -> String {
        self.job.to_string()
    }
}

/// Name of a submitted sweep.
struct Started<'a>(&'a str);

impl Show for Started<'_> {
    fn table(&self, _style: Style) -> String {
        format!("sweep {} has started", sanitize_line(self.0))
    }

    fn json(&self) -> Value {
        json!({"sweep": self.0})
    }

    fn quiet(&self) -> String {
        sanitize_line(self.0)
    }
}

/// Result of a dry run.
struct Plans<'a>(&'a [(Trial, ResolvedRecipe)]);

impl Show for Plans<'_> {
    fn table(&self, style: Style) -> String {
        let mut table = Table::new(style, &["name", ">memory", "sets"]);
        for (trial, planned) in self.0 {
            let keys: Vec<String> = trial.keys.iter().map(|(k, v)| format!("{k}={v}")).collect();
            table.row([
                sanitize_line(&planned.recipe.name).into(),
                planned.estimate(Device::Cuda).total().to_string().into(),
                sanitize_line(&keys.join(" ")).into(),
            ]);
        }
        format!("{}\n\n{} trials; nothing was sent", table.text("no trials"), self.0.len())
    }

    fn json(&self) -> Value {
        let one = |(trial, planned): &(Trial, ResolvedRecipe)| {
            let estimate = planned.estimate(Device::Cuda);
            json!({
                "name": planned.recipe.name,
                "sweep_keys": trial.keys,
                "estimate": estimate,
                "vram_bytes_needed": estimate.total(),
            })
        };
        self.0.iter().map(one).collect()
    }

    fn quiet(&self) -> String {
        let names = self.0.iter().map(|(_, planned)| planned.recipe.name.clone());
        names.collect::<Vec<_>>().join("\n")
    }
}
