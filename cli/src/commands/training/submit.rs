//! `fleetune submit`.

use std::path::PathBuf;

use clap::Args;
use fleetune_shared::{ByteSize, Device, Estimate, JobSpec, Recipe, Submission};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::commands::check::estimate::{Targets, known_gpus, report_of};
use crate::commands::submission::{Plans, Submitter, TrainingArgs, fit_storage_to_fleet};
use crate::context::Context;
use crate::fleet::{Selector, note_empty_fleet};
use crate::hub::ModelFiles;
use crate::output::{Colour, Show, Style, Table, estimated_for, sanitize_line, to_json};
use crate::recipe::{InputFile, ListedFile, RecipeOnDisk, ResolvedRecipe, SetArgs, recipe_of};

/// Send a recipe to the fleet.
///
/// It uploads the model and data that the coordinator does not have, and queues a job.
#[derive(Debug, Args)]
pub(crate) struct Submit {
    /// The recipe in YAML or JSON, or - for standard input; paths in it are relative to its folder
    recipe: PathBuf,
    #[command(flatten)]
    set: SetArgs,
    #[command(flatten)]
    args: TrainingArgs,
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
        self.args.send.require_fleet(context, &[&disk]).await?;
        Box::pin(disk.fit_rewards_to_fleet(context)).await;
        disk.fetch(context, ModelFiles::ListedWeights).await?;
        self.args.apply(&mut disk.file);
        // A resumed run has the storage of its checkpoint.
        if self.resume.is_none() {
            Box::pin(fit_storage_to_fleet(context, &mut disk, false)).await?;
        }
        let mut resumed = None;
        if let Some(job) = &self.resume {
            let client = context.client()?;
            let job = resumed.insert(client.job(job.resolve_one(&client).await?).await?);
            disk.keep_defaults_of(&recipe_of(job)?);
        }
        let mut planned = ResolvedRecipe::new(&disk, disk.recipe()?)?;
        if let Some(job) = &resumed {
            planned = planned.resuming(&recipe_of(job)?)?.keeping_template_of(&job.inputs);
        }
        let expected = announce(context, &planned, self.args.send.dry_run).await?;
        let mut submitter = Submitter::new(&self.args.send, output);
        let spec = JobSpec { sweep_keys: changes.listed(), ..submitter.training(&planned)? };
        // A template of the recipe has displaced those of the model.
        let mut files = planned.inputs()?;
        files.retain(|file| {
            file.folder_of_private_prompts().is_some()
                || spec.inputs.iter().any(|it| it.file.blob == file.input().file.blob)
        });
        if disk.file.sweep.is_some() {
            output.warn("the recipe's `sweep` is left out; `fleetune sweep` runs its trials");
        }
        let client = context.client()?;
        let submission = match &resumed {
            Some(job) => submitter.resumption(&client, job, Some(spec)).await?,
            None => Submission::Jobs(vec![spec]),
        };
        if self.args.send.dry_run {
            let fleet = submitter.dry_run(&client, submission).await?;
            return output.show(&Plan { planned: &expected, files: &files, fleet });
        }
        submitter.finish(&client, submission).await
    }
}

/// Prints what a run will train. Returns it with the data type that the coordinator is expected to
/// give it, or with that of a GPU if none answers.
async fn announce(
    context: &Context,
    run: &ResolvedRecipe,
    is_dry_run: bool,
) -> Result<ResolvedRecipe, Failure> {
    let output = &context.output;
    let names_dtype = run.recipe.keys().names_dtype();
    let agents = match context.client() {
        Ok(client) if !names_dtype => note_empty_fleet(&client, output).await,
        // A missing login is reported after the recipe's own errors.
        _ => None,
    };
    let requirements = &run.recipe.requirements;
    let device = agents.map(|all| requirements.device_among(all.iter().map(|it| &it.offer)));
    let expected = run.clone().for_device(device.unwrap_or(Device::Cuda))?;
    match expected.describe(names_dtype || device.is_some()) {
        // It is a part of the answer of a dry run.
        Some(text) if is_dry_run => output.note(&text),
        Some(text) => output.aside(&text),
        None => {}
    }
    Ok(expected)
}

/// Result of a dry run.
struct Plan<'a> {
    planned: &'a ResolvedRecipe,
    files: &'a [InputFile],
    fleet: Plans,
}

impl Plan<'_> {
    fn last_line(&self) -> String {
        let bytes = ByteSize(self.files.iter().map(|file| file.bytes.0).sum());
        format!("{} files, {bytes}; nothing was sent", self.files.len())
    }

    fn estimate(&self) -> Estimate {
        self.planned.estimate(Device::Cuda)
    }

    fn useful(&self) -> ByteSize {
        self.planned.useful(Device::Cuda)
    }
}

/// `submit --dry-run` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PlanJson<'a> {
    /// `name`, `recipe`: The job's name and its whole recipe.
    name: &'a str,
    #[schemars(with = "Value")]
    recipe: &'a Recipe,
    /// `estimate`, `vram_bytes_needed`, `vram_bytes_useful`:
    /// [The parts of the estimate](#parts-of-an-estimate), their sum, and the most memory that the
    /// job can use.
    estimate: Estimate,
    vram_bytes_needed: u64,
    vram_bytes_useful: u64,
    files: Vec<ListedFile>,
    /// [How long it would take](#durations).
    durations: Value,
    /// [What idle GPUs would gain](#gain-of-idle-gpus).
    idle_gpus: Value,
    /// [Where the job would run](#why-a-job-waits).
    fleet: Option<Value>,
}

impl Show for Plan<'_> {
    fn table(&self, style: Style) -> String {
        let mut files = Table::new(style, &["role", "file", ">size"]);
        for file in self.files {
            let role = format!("{:?}", file.role).to_lowercase();
            files.row([role.into(), file.place().into(), file.bytes.to_string().into()]);
        }
        let recipe = &self.planned.recipe;
        let sizing = match self.fleet.first() {
            Some(fleet) => format!(
                "{}: {}",
                style.paint(Colour::Strong, &sanitize_line(&recipe.name)),
                fleet.table(style)
            ),
            None => {
                let sizer = self.planned.sizer(Device::Cuda);
                let cards = Targets::Cards(known_gpus());
                report_of(&sizer, recipe, &cards, ByteSize(0)).table(style)
            }
        };
        let files = files.text("no files");
        let prediction = self.fleet.1.paragraph();
        format!("{sizing}\n\n{prediction}{files}\n\n{}", self.last_line())
    }

    fn brief(&self, style: Style) -> String {
        let name = sanitize_line(&self.planned.recipe.name);
        let placement = match self.fleet.first() {
            Some(fleet) => fleet.of_plan(&name, style),
            None => format!(
                "{name}: needs {} {}; `fleetune estimate` lists the GPUs that it fits",
                self.estimate().total(),
                estimated_for(Some(Device::Cuda))
            ),
        };
        let lines = [Some(placement), self.fleet.1.text(), Some(self.last_line())];
        Vec::from_iter(lines.into_iter().flatten()).join("\n")
    }

    fn json(&self) -> Value {
        to_json(&PlanJson {
            name: &self.planned.recipe.name,
            recipe: &self.planned.recipe,
            estimate: self.estimate(),
            vram_bytes_needed: self.estimate().total().0,
            vram_bytes_useful: self.useful().0,
            files: self.files.iter().map(InputFile::listed).collect(),
            durations: self.fleet.1.durations.json(),
            idle_gpus: self.fleet.1.gain_json(),
            fleet: self.fleet.first().map(|fleet| fleet.json()),
        })
    }

    fn quiet(&self) -> String {
        self.files.iter().map(InputFile::place).collect::<Vec<_>>().join("\n")
    }
}
