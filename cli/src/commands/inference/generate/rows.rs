//! Answers to a data set. The flags become a recipe of `task: generate`, which runs here or as a job.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use fleetune_proto::Client;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::idle_gpus::refuse_first_part;
use fleetune_shared::tool_use::ToolUse;
use fleetune_shared::{Device, JobId, JobSpec, Submission, TrainOrder, TrainSummary};
use fleetune_train::preflight::Preflight;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::Generate;
use super::out_file::OutFile;
use crate::Failure;
use crate::commands::local_run::Watcher;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::overwrite::OverwriteArgs;
use crate::commands::submission::{Submitter, TrainingArgs, WAITING, require_success};
use crate::context::{Context, block_on, block_on_to_the_end};
use crate::fleet::{JobWeights, Selector, follow, pull};
use crate::hub::ModelFiles;
use crate::large_model::FleetForm;
use crate::output::{Output, Show, Style, quantity, sanitize_line, seconds, to_json};
use crate::recipe::{Changes, RecipeOnDisk, ResolvedRecipe, SetArgs, names_adapter, size_of_model};

#[derive(Debug, Args)]
#[command(group(
    ArgGroup::new("rows").args(["data", "recipe", "job"]).multiple(true)
        .conflicts_with_all(["prompt", "columns"])
))]
#[command(mut_group(WAITING, |flags| flags.arg("out")))]
pub(super) struct RowArgs {
    /// The rows to complete: a file, a dataset of a folder or of the hub, or job:N
    ///
    /// NAME#SPLIT names a split or a slice.
    ///
    /// The flags make a recipe with `task: generate`, in which the model, an adapter, `--data` and
    /// `--max-new-tokens` set `model_name_or_path`, `init_adapter`, `dataset_name` and
    /// `max_completion_length`. Keys for prompts, placement and the base's data type apply too, and
    /// training keys are refused. Where rows are expected, `last` is your newest `generate` job.
    #[arg(long, value_name = "NAME")]
    data: Option<String>,
    /// File for the rows with their completions: a table if it is named .csv or .tsv, and else JSON
    /// Lines
    ///
    /// An interrupted command continues when it is repeated. The file appears when it is complete,
    /// and an earlier one is kept in `.earlier`. Until then, the checkpoints are in `.NAME.partial`
    /// beside it.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    overwrite: OverwriteArgs,
    /// Take the keys of this recipe, such as its rewards; flags replace them
    #[arg(long, value_name = "FILE")]
    recipe: Option<PathBuf>,
    #[command(flatten)]
    set: SetArgs,
    /// Give each row the column `probability`, the model's probability of its completion
    #[arg(long, conflicts_with = "job")]
    probability: bool,
    /// Run as a job of the fleet; with --out, wait for it and fetch its rows
    #[arg(long, conflicts_with = "device")]
    fleet: bool,
    /// Fetch the rows that this job has generated
    #[arg(long, value_name = "JOB", conflicts_with_all = [
        "data", "recipe", "set", "fleet", "device", "system", "chat_template_kwargs",
        "max_new_tokens", "temperature", "top_p", "top_k", "seed",
        "prompt_style", "named", "base", "tools", "environment_factory", "max_tool_calling_iterations",
        "no_tools",
    ])]
    job: Option<Selector>,
    #[command(flatten, next_help_heading = "With --fleet")]
    args: TrainingArgs,
}

impl RowArgs {
    /// Returns whether a flag names rows.
    pub(super) fn are_named(&self) -> bool {
        self.data.is_some() || self.recipe.is_some() || self.job.is_some()
    }

    /// Refuses the flags that a single prompt would ignore.
    pub(super) fn refuse_for_one_prompt(&self) -> Result<(), Failure> {
        if self.out.is_some() || self.fleet || !self.set.changes()?.is_empty() {
            return Err(Failure::usage(
                "--out, --set and --fleet need --data in place of a prompt",
            ));
        }
        if self.probability {
            return Err(Failure::usage("--probability needs --data in place of a prompt"));
        }
        self.refuse_without_fleet()
    }

    fn refuse_without_fleet(&self) -> Result<(), Failure> {
        let send = &self.args.send;
        send.refuse_without("--fleet")?;
        if self.args.places() || send.waits() || send.priority.is_some() {
            return Err(Failure::usage("--gpu, --label, --priority and --wait need --fleet"));
        }
        Ok(())
    }

    /// Returns the run of a recipe, unless its output would replace its rows.
    fn resolve(&self, disk: &RecipeOnDisk) -> Result<ResolvedRecipe, Failure> {
        refuse_first_part(&disk.file).map_err(Failure::usage)?;
        let run = ResolvedRecipe::new(disk, disk.recipe()?)?;
        // The rows of a slice are a copy.
        let sliced = run.recipe.data.paths.iter().filter_map(|name| name.rsplit_once('#'));
        let sliced = Vec::from_iter(sliced.map(|(name, _)| disk.resolve(name)));
        if let Some(out) = &self.out {
            let inputs = run.local_paths().chain(&sliced).chain(&self.recipe);
            self.overwrite.file("--out", out, inputs)?;
        }
        Ok(run)
    }

    /// Downloads the rows of a job, also those that it has so far.
    async fn fetch(
        &self,
        client: &Client,
        mut rows: JobWeights,
        file: &OutFile,
        out: &Path,
        output: &Output,
    ) -> Result<(), Failure> {
        let id = rows.job.id;
        if rows.of_checkpoint().is_some() {
            let (phase, done) = (rows.job.phase.as_str(), quantity(rows.artifact.step, "prompt"));
            output.warn(&format!("job {id} is {phase}; its checkpoint has the rows of {done}"));
        }
        let summary = rows.job.summary.clone();
        let fetch = |rows: JobWeights| async move {
            let parts =
                tempfile::tempdir_in(&file.work).map_err(|it| Failure::io(&file.work, &it))?;
            pull(client, &rows.artifact, parts.path(), output).await?;
            Ok(parts)
        };
        let parts = rows.download(client, output, fetch).await?;
        file.write(parts.path(), output)?;
        output.show(&Generated { out, job: Some(id), summary })
    }
}

impl Generate {
    pub(super) fn answer_rows(&self, context: &Context) -> Result<(), Failure> {
        let rows = &self.rows;
        if rows.fleet {
            return block_on(Box::pin(self.submit(context)));
        }
        rows.refuse_without_fleet()?;
        let out = rows.out.as_deref().ok_or_else(|| Failure::usage("--out is missing"))?;
        let file = OutFile::open(out, rows.overwrite)?;
        let Some(job) = &rows.job else { return self.run_here(context, file, out) };
        block_on_to_the_end(Box::pin(async {
            let client = context.client()?;
            Box::pin(rows.fetch(&client, job.rows(&client).await?, &file, out, &context.output))
                .await
        }))
    }

    fn run_here(&self, context: &Context, file: OutFile, out: &Path) -> Result<(), Failure> {
        let context = &context.offering(FleetForm::FLAG);
        let output = &context.output;
        let mut disk = block_on_to_the_end(Box::pin(self.recipe(context, ModelFiles::All)))?;
        let begun = fleetune_train::resume::begun_run(Some(&file.work))?.map(|it| it.recipe);
        if let Some(begun) = &begun {
            disk.keep_defaults_of(begun);
        } else {
            block_on_to_the_end(Box::pin(disk.inherit_tools(context, false)))?;
        }
        let (run, device) =
            (self.rows.resolve(&disk)?, self.device.unwrap_or(DeviceArg::Auto).resolve(output));
        let run = match &begun {
            Some(begun) => run.resuming(begun)?,
            None => run.for_device(device)?,
        };
        let checked = Preflight::default().training(&run.order(file.work.clone(), Device::Cpu)?)?;
        checked.unlogged_warnings().iter().for_each(|it| output.note(&sanitize_line(it)));
        drop(checked);
        if device == Device::Cpu {
            FleetForm::FLAG.note_cpu(size_of_model(&run.model.path)?, output);
        }
        run.unused_quantization.iter().for_each(|note| output.note(note));
        run.announce(output);
        let order = TrainOrder {
            resume_from: Some(file.work.clone()),
            ..run.order(file.work.clone(), device)?
        };
        let summary = Watcher::new(output, "prompts")
            .follow(context, order, &disk.folder)
            .map_err(|failure| match begun {
                Some(_) => failure.hint(format!("to begin anew, remove {}", file.work.display())),
                None => failure,
            })?;
        file.write(&file.work, output)?;
        file.discard_work()?;
        output.show(&Generated { out, job: None, summary: Some(summary) })
    }

    async fn submit(&self, context: &Context) -> Result<(), Failure> {
        let (rows, output) = (&self.rows, &context.output);
        let disk = Box::pin(self.recipe(context, ModelFiles::ListedWeights)).await?;
        let run = rows.resolve(&disk)?;
        run.announce(output);
        let (send, sweep_keys) = (&rows.args.send, rows.set.changes()?.listed());
        let mut submitter = Submitter::new(send, output);
        let submission =
            Submission::Jobs(vec![JobSpec { sweep_keys, ..submitter.training(&run)? }]);
        let client = context.client()?;
        let Some(out) = rows.out.as_deref().filter(|_| !send.dry_run) else {
            return submitter.finish(&client, submission).await;
        };
        let file = OutFile::open(out, rows.overwrite)?;
        let id = submitter.send(&client, submission).await?.ids()[0];
        output.note(&format!(
            "queued as job {id}; `fleetune generate --job {id} --out FILE` also fetches its rows"
        ));
        let waiting = Box::pin(async {
            let (job, _) = follow(&client, id, send.follow_mode(), output).await?;
            // A job that a limit has stopped is no success, but its rows are worth having.
            if !job.was_stopped() {
                require_success(&job)?;
            }
            let weights = JobWeights::of(&client, id, None).await?;
            Box::pin(rows.fetch(&client, weights, &file, out, output)).await?;
            require_success(&job)
        });
        send.timeout.limit(&client, waiting).await
    }

    /// Returns the recipe with the flags as its keys, after downloading `files` of its model.
    async fn recipe(&self, context: &Context, files: ModelFiles) -> Result<RecipeOnDisk, Failure> {
        let rows = &self.rows;
        let [mut model, mut adapter] =
            [&self.model, &self.adapter].map(|it| Some(it.as_ref()?.to_string_lossy()));
        if let (Some(name), None) = (&model, &adapter)
            && names_adapter(context, name).await?
        {
            adapter = model.take();
        }
        let (prompting, tools) = (self.format.prompting(), self.tools.keys());
        let flags = [
            ("task", json!("generate")),
            ("model_name_or_path", json!(model)),
            ("init_adapter", json!(adapter)),
            ("allow_other_base", json!(self.allow_other_base.then_some(true))),
            ("dataset_name", json!(rows.data)),
            ("system_prompt", json!(prompting.system_prompt)),
            ("prompt_style", json!(prompting.style)),
            (
                "chat_template_kwargs",
                json!(Some(prompting.chat_template_kwargs).filter(|it| !it.is_empty())),
            ),
            ("max_completion_length", json!(self.max_new_tokens)),
            ("temperature", json!(self.temperature)),
            ("top_p", json!(self.top_p)),
            ("top_k", json!(self.top_k)),
            ("seed", json!(self.seed)),
            ("tools", json!(tools.tools)),
            ("environment_factory", json!(tools.environment_factory)),
            ("max_tool_calling_iterations", json!(tools.max_tool_calling_iterations)),
            ("with_probability", json!(rows.probability.then_some(true))),
        ];
        let given = flags.into_iter().filter(|(_, value)| !value.is_null());
        let keys = Map::from_iter(given.map(|(key, value)| (key.to_owned(), value)));
        let mut disk = match &rows.recipe {
            Some(path) => RecipeOnDisk::read(path)?,
            None => RecipeOnDisk::in_memory(RecipeKeys {
                name: Some("answers".into()),
                ..RecipeKeys::default()
            }),
        };
        disk.change(&Changes::of_keys("flags", &keys)?.then(rows.set.changes()?), &context.output)?;
        disk.file.environment_factory.take_if(|_| self.tools.no_tools);
        rows.args.apply(&mut disk.file);
        if files == ModelFiles::ListedWeights {
            rows.args.send.require_fleet(context, &[&disk]).await?;
        }
        Box::pin(disk.fetch(context, files)).await?;
        Ok(disk)
    }
}

/// For one question, `generate` prints `answer`, `reasoning`, `tool_calls`, `raw`, `tokens`,
/// `ended` and `prompt_token_ids`, as in [a saved completion](#saved-completions), and the question
/// as `prompt`.
/// With tools it adds `messages`, `calls`, `failed_calls`, `unanswered` and `observation`.
/// `generate --data` prints these keys.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Generated<'a> {
    /// `path`, `job`: The written output, and the job that made it.
    #[serde(rename = "path")]
    out: &'a Path,
    job: Option<JobId>,
    /// [The totals](#summary-of-a-run), whose `steps` count prompts and whose `rows` count the rows
    /// written.
    // `None` for the rows of a checkpoint.
    summary: Option<TrainSummary>,
}

impl Show for Generated<'_> {
    fn table(&self, _style: Style) -> String {
        let Some(all @ TrainSummary { rows, steps, tokens_per_second, .. }) = &self.summary else {
            return self.quiet();
        };
        let reward = all
            .results
            .get("reward")
            .map(|it| format!(", mean reward {it:.4} over all completions"))
            .unwrap_or_default();
        let tools =
            ToolUse::of(&all.results).map(|it| format!("\nwith tools: {it}")).unwrap_or_default();
        let (rows, prompts) = (quantity(*rows, "row"), quantity(*steps, "prompt"));
        let (took, out) = (seconds(all.seconds), self.quiet());
        format!(
            "{rows} for {prompts} in {took}, {tokens_per_second:.0} tokens/s{reward}{tools}\n{out}"
        )
    }

    fn json(&self) -> Value {
        to_json(self)
    }

    fn quiet(&self) -> String {
        self.out.display().to_string()
    }
}
