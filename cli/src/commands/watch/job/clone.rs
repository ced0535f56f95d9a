//! `fleetune job clone`.

use std::collections::HashMap;

use clap::Args;
use fleetune_proto::Client;
use fleetune_shared::view::{Explanation, JobView};
use fleetune_shared::{Input, JobSpec};
use serde_json::{Value, json};

use crate::Failure;
use crate::commands::training::submit::{WaitArgs, request_plan};
use crate::commands::training::sweep::sweep_name;
use crate::context::Context;
use crate::fleet::{Selector, best_job, inputs_removed, training_job, upload_and_submit};
use crate::output::{ExplanationReport, JobRecipe, Output, Show, Style, sanitize_line};
use crate::recipe::{ClonedRecipe, InputFile, SetArgs, recipe_of, upload};

/// Submits a new job with the recipe, model and data of another one. Needs no files on this
/// machine, and uploads only those that --set names.
#[derive(Debug, Args)]
pub(crate) struct CloneJob {
    /// A job: 7, last, or sweep:NAME for the best trial of a sweep
    #[arg(value_name = "JOB")]
    job: String,
    #[command(flatten)]
    set: SetArgs,
    #[command(flatten)]
    wait: WaitArgs,
    /// Show the recipe and where the fleet would place the job now; send nothing
    #[arg(long)]
    dry_run: bool,
    /// Print the recipe as YAML; send nothing
    #[arg(long, conflicts_with_all = ["dry_run", "wait", "follow"])]
    print: bool,
    /// User whose fair share the job counts towards [default: the current user]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
}

impl CloneJob {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (changes, output) = (self.set.changes()?, &context.output);
        if changes.touches("sweep") {
            return Err(Failure::usage("--set sweep: a clone is one job")
                .hint("--print writes the recipe for `fleetune sweep`"));
        }
        let client = context.client()?;
        let job = self.original(&client, output).await?;
        let file = changes.apply(&recipe_of(&job)?)?.announced(output);
        let printed = JobRecipe { job: job.id, recipe: json!(file) };
        if self.print {
            return output.show(&printed);
        }
        let cloned = Box::pin(ClonedRecipe::new(context, &job, file, &changes)).await?;
        let mut sweep_keys = job.sweep_keys.clone();
        sweep_keys
            .retain(|key, _| printed.recipe.get(key.split('.').next().unwrap_or(key)).is_some());
        sweep_keys.extend(changes.listed());
        let spec = |added: Vec<Input>| JobSpec {
            user: self.user.clone().unwrap_or_default(),
            sweep_keys: sweep_keys.clone(),
            ..training_job(
                cloned.recipe.clone(),
                [cloned.kept.clone(), added].concat(),
                &cloned.model,
            )
        };
        if self.dry_run {
            let fleet = request_plan(context, &spec(Vec::new())).await?;
            return output.show(&Plan { recipe: printed, added: &cloned.added, fleet });
        }
        let submitted = upload_and_submit(&client, async |client| {
            Ok(vec![spec(upload(client, &cloned.added, &mut HashMap::new(), output).await?)])
        });
        let submitted = submitted.await.map_err(|failure| inputs_removed(failure, &[job.id]))?;
        self.wait.finish(&client, &submitted, &cloned.recipe, output).await
    }

    async fn original(&self, client: &Client, output: &Output) -> Result<JobView, Failure> {
        if let Some(name) = self.job.strip_prefix("sweep:") {
            let sweep = client.sweep(&sweep_name(client, name, output).await?).await?;
            let job = best_job(client, &sweep).await?;
            let so_far = if sweep.phase.is_final() { "" } else { " so far" };
            output.note(&format!("job {} is the best trial{so_far}", job.id));
            return Ok(job);
        }
        let text = self.job.strip_prefix("job:").unwrap_or(&self.job);
        let selector: Selector = text.parse().map_err(|why: String| Failure::usage(&why))?;
        Ok(client.job(selector.resolve_one(client).await?).await?)
    }
}

/// Result of a dry run.
struct Plan<'a> {
    recipe: JobRecipe,
    added: &'a [InputFile],
    fleet: Option<Explanation>,
}

impl Show for Plan<'_> {
    fn table(&self, style: Style) -> String {
        let mut parts = vec![self.recipe.table(style)];
        parts.extend(self.fleet.iter().map(|it| ExplanationReport::new(it, None).table(style)));
        let file =
            |file: &InputFile| format!("new: {}, {}\n", sanitize_line(&file.place()), file.bytes);
        parts.push(format!("{}nothing was sent", self.added.iter().map(file).collect::<String>()));
        parts.join("\n\n")
    }

    fn json(&self) -> Value {
        let mut plan = self.recipe.json();
        plan["files"] = self.added.iter().map(InputFile::json).collect();
        plan["fleet"] =
            self.fleet.as_ref().map(|it| ExplanationReport::new(it, None).json()).into();
        plan
    }

    fn quiet(&self) -> String {
        self.added.iter().map(InputFile::place).collect::<Vec<_>>().join("\n")
    }
}
