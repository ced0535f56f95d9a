//! `fleetune submit`.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use fleetune_estimate::Fit;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::view::{Explanation, JobPhase, JobView};
use fleetune_shared::{ByteSize, Device, Estimate, JobSpec, Recipe};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::Failure;
use crate::context::Context;
use crate::fleet::{
    FollowMode, Selector, Submitted, fleet_device, follow, note_missing_permission,
    require_accepted, submit_resuming, warn_of_limits, with_uploads, with_user,
};
use crate::hub::ModelFiles;
use crate::output::{
    Colour, EstimateReport, ExplanationReport, JobCard, Mode, Output, Show, Style, Table, sanitize,
    sanitize_line,
};
use crate::recipe::{InputFile, RecipeOnDisk, ResolvedRecipe, SetArgs, resuming, upload};

/// Submits a recipe to the fleet. Uploads the model and data that the coordinator does not have.
#[derive(Debug, Args)]
pub(crate) struct Submit {
    /// The recipe in YAML or JSON, or - for standard input; paths in it are relative to its folder
    recipe: PathBuf,
    #[command(flatten)]
    set: SetArgs,
    #[command(flatten)]
    wait: WaitArgs,
    /// Show the files, the memory estimate and where the fleet would place the job now; send
    /// nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not read the data before it is uploaded
    #[arg(long)]
    skip_check: bool,
    /// Name of the job [default: the recipe's]
    #[arg(long)]
    name: Option<String>,
    /// Priority of the job; a higher one goes first [default: the recipe's]
    #[arg(long, allow_negative_numbers = true)]
    priority: Option<i32>,
    /// User whose fair share the job counts towards [default: the current user]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Run only on a GPU whose name contains this text, such as "RTX 4000"
    #[arg(long, value_name = "NAME", alias = "card")]
    gpu: Option<String>,
    /// Run only on an agent with this label; may be given several times
    #[arg(long = "label", value_name = "WORD")]
    labels: Vec<String>,
    /// Start from the last checkpoint of this job, which was stopped, cancelled or pruned, or failed
    #[arg(long, value_name = "JOB")]
    resume: Option<Selector>,
}

impl Submit {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let output = &context.output;
        let changes = self.set.changes()?;
        let mut disk = RecipeOnDisk::read(&self.recipe)?;
        disk.change(&changes, output)?;
        disk.fetch(context, ModelFiles::ListedWeights).await?;
        disk.file.name = self.name.or(disk.file.name);
        disk.file.priority = self.priority.or(disk.file.priority);
        disk.file.gpu = self.gpu.or(disk.file.gpu);
        if !self.labels.is_empty() {
            disk.file.labels = Some(self.labels);
        }
        let had_sweep = disk.file.sweep.is_some();
        let mut planned = ResolvedRecipe::new(&disk, disk.recipe()?)?;
        let mut resume = None;
        if let Some(job) = &self.resume {
            let client = context.client()?;
            let job = client.job(job.resolve_one(&client).await?).await?;
            (planned, resume) = (resuming(planned, &job)?, Some(job.id));
        }
        // The coordinator decides the data type. This is what it is expected to decide.
        let device = match context.client() {
            Ok(client) if !planned.recipe.file().names_dtype() => {
                fleet_device(&client, &planned.recipe, output).await
            }
            // A missing login is reported after the recipe's own errors.
            _ => None,
        };
        let expected = planned.clone().for_device(device.unwrap_or(Device::Cuda))?;
        expected.announce(output);
        if !self.skip_check {
            crate::commands::check::data::check_before_submit(&planned, output)?;
        }
        let files = planned.inputs()?;
        if self.dry_run {
            let mut spec = planned.job(Vec::new())?;
            spec.user = self.user.unwrap_or(spec.user);
            let fleet = request_plan(context, &spec).await?;
            return output.show(&Plan { planned: &expected, files: &files, fleet });
        }
        if had_sweep {
            output
                .note("the recipe's `sweep` is left out; `fleetune sweep` sends every combination");
        }
        let client = context.client()?;
        let submitted = with_uploads(&client, async |client| {
            let inputs = upload(client, &files, &mut HashMap::new(), output).await?;
            let mut spec = JobSpec { sweep_keys: changes.listed(), ..planned.job(inputs)? };
            spec.user = self.user.clone().unwrap_or(spec.user);
            submit_resuming(client, &[spec], resume).await
        })
        .await?;
        self.wait.finish(&client, &submitted, &planned.recipe, output).await
    }
}

/// Flags that keep a command running until its job has ended.
#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Wait until the job has ended; exit with an error unless it succeeded
    #[arg(long)]
    wait: bool,
    /// Wait, and print every step and log line
    #[arg(long)]
    follow: bool,
}

impl WaitArgs {
    /// Reports the submission of one job that trains `recipe`, and waits for it if the flags say so.
    pub(crate) async fn finish(
        &self,
        client: &Client,
        submitted: &Submitted,
        recipe: &Recipe,
        output: &Output,
    ) -> Result<(), Failure> {
        submitted.refusal(output.style_notes())?;
        let id = submitted.ids()[0];
        warn_of_limits(client, id, output).await;
        let online = recipe.objective.online();
        if online.is_some_and(|online| online.rewards.iter().any(|it| it.external().is_some())) {
            note_missing_permission(client, id, output).await;
        }
        if !self.wait && !self.follow {
            return output.show(submitted);
        }
        let how = if self.follow { FollowMode::Everything } else { FollowMode::Progress };
        let (job, history) = follow(client, id, how, output).await?;
        match (output.mode, self.follow) {
            (Mode::Json, true) => {
                let job = JobCard::of(&job, &history).json();
                output.event("", &json!({"event": "job", "job": job}))?;
            }
            _ => output.show(&JobCard::of(&job, &history))?,
        }
        require_success(&job)
    }
}

/// Returns an error unless the job succeeded.
pub(crate) fn require_success(job: &JobView) -> Result<(), Failure> {
    let id = job.id;
    match job.phase {
        JobPhase::Succeeded => Ok(()),
        JobPhase::Cancelled => Err(Failure::new("cancelled", format!("job {id} was cancelled"))),
        JobPhase::Pruned => Err(Failure::new("cancelled", format!("job {id} was pruned"))),
        _ => {
            let why = job.failure.as_ref().map_or("it did not succeed", |f| f.message.as_str());
            Err(Failure::new("job_failed", format!("job {id} failed: {}", sanitize(why)))
                .hint(format!("`fleetune job logs {id}` prints its log")))
        }
    }
}

/// Time that a dry run waits for the coordinator. Without an answer, the plan is less
/// detailed.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the coordinator to explain where it would place the job now. Returns `None` if no
/// coordinator answers, and the error of a submission if it would refuse the job.
pub(crate) async fn request_plan(
    context: &Context,
    spec: &JobSpec,
) -> Result<Option<Explanation>, Failure> {
    let client = context.client()?;
    match timeout(DRY_RUN_TIMEOUT, client.plan(&with_user(&client, spec))).await {
        Ok(Ok(plan)) => {
            require_accepted(&spec.name, &plan, context.output.style_notes()).map(|()| Some(plan))
        }
        Ok(Err(error)) if error.code != ErrorCode::Unavailable => Err(error.into()),
        _ => {
            context.output.note(&format!(
                "no coordinator answers at {}, so the plan ignores the fleet's GPUs and queue",
                context.coordinator
            ));
            Ok(None)
        }
    }
}

/// Result of a dry run.
struct Plan<'a> {
    planned: &'a ResolvedRecipe,
    files: &'a [InputFile],
    fleet: Option<Explanation>,
}

impl Plan<'_> {
    fn bytes(&self) -> ByteSize {
        ByteSize(self.files.iter().map(|file| file.bytes.0).sum())
    }

    fn estimate(&self) -> Estimate {
        self.planned.estimate(Device::Cuda)
    }

    fn useful(&self) -> ByteSize {
        self.planned.useful(Device::Cuda)
    }
}

impl Show for Plan<'_> {
    fn table(&self, style: Style) -> String {
        let mut files = Table::new(style, &["role", "file", ">size"]);
        for file in self.files {
            let role = format!("{:?}", file.role).to_lowercase();
            files.row([role.into(), file.place().into(), file.bytes.to_string().into()]);
        }
        let recipe = &self.planned.recipe;
        let sizing = match &self.fleet {
            Some(fleet) => format!(
                "{}: {}",
                style.paint(Colour::Strong, &sanitize_line(&recipe.name)),
                ExplanationReport::new(fleet, None).table(style)
            ),
            None => {
                let sizer = self.planned.sizer(Device::Cuda);
                let need = sizer.size(recipe);
                let gpus = crate::commands::check::estimate::known_gpus().into_iter();
                let sizing = EstimateReport {
                    name: recipe.name.clone(),
                    about: crate::commands::check::estimate::describe(&sizer, None, recipe),
                    need,
                    useful: self.useful(),
                    phases: sizer.phases(recipe),
                    fits: gpus.map(|gpu| Fit::of(&sizer, recipe, &need, gpu)).collect(),
                };
                sizing.table(style)
            }
        };
        let (count, bytes) = (self.files.len(), self.bytes());
        let files = files.text("no files");
        format!("{sizing}\n\n{files}\n\n{count} files, {bytes}; nothing was sent")
    }

    fn json(&self) -> Value {
        json!({
            "name": self.planned.recipe.name,
            "recipe": self.planned.recipe,
            "estimate": self.estimate(),
            "vram_bytes_needed": self.estimate().total(),
            "vram_bytes_useful": self.useful(),
            "files": self.files.iter().map(InputFile::json).collect::<Vec<_>>(),
            "fleet": self.fleet.as_ref().map(|fleet| ExplanationReport::new(fleet, None).json()),
        })
    }

    fn quiet(&self) -> String {
        self.files.iter().map(InputFile::place).collect::<Vec<_>>().join("\n")
    }
}
