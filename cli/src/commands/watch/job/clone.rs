//! `fleetune job clone`.

use clap::Args;
use fleetune_proto::Client;
use fleetune_shared::Submission;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::view::JobView;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use crate::Failure;
use crate::commands::submission::{Plans, Submitter, TrainingArgs, note_inherited_tags};
use crate::context::Context;
use crate::fleet::{Selector, Version, version_unless_job};
use crate::model_card::card_of_version;
use crate::output::{JobRecipe, Output, Show, Style, sanitize_line, to_json};
use crate::recipe::{
    Changes, InputFile, KeptLength, ListedFile, SetArgs, note_changed_data, pin_references,
    recipe_of,
};

/// Submit a new job with the recipe, model and data of another one.
///
/// It needs no files on this machine, and says if a data file of the same name differs here.
///
/// The clone trains from the beginning. If --set names other
/// files or another split, only those are read here and uploaded, and the coordinator checks the
/// changed recipe against all files before it queues the job. A clone keeps the job's
/// `chat_template_path`, even with another model. To change `add_tokens`, or to return to the
/// model's own template, set `model_name_or_path` too.
///
/// If --set removes the validation set of a sweep's trial, the clone ends at the step of that
/// trial's weights, as with `fleetune sweep best`.
///
/// A registered version stands for the job that made it. If you cannot read that job, or it was
/// removed, --print gives the recipe of the version's card.
#[derive(Debug, Args)]
pub(crate) struct CloneJob {
    /// A job: 7, last, sweep:NAME for the best trial of a sweep, or model:NAME@VERSION
    #[arg(value_name = "JOB")]
    job: Selector,
    #[command(flatten)]
    set: SetArgs,
    #[command(flatten)]
    args: TrainingArgs,
    /// Inherit no tags from the job
    ///
    /// Without this flag, the clone has the job's tags, and a note names them if --set changes the recipe.
    #[arg(long, conflicts_with = "print")]
    no_tags: bool,
    /// Print the recipe as YAML; send nothing
    ///
    /// A reference that can move, such as `job:last` or a stage, is replaced by the number of the
    /// job whose result was used. A warning says if no stored result has those files.
    #[arg(long, conflicts_with_all = ["dry_run", "wait", "follow"])]
    print: bool,
}

impl CloneJob {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (changes, output) = (self.set.changes()?, &context.output);
        let client = context.client()?;
        let name = self.job.reference.to_string();
        let job = if let Some(version) = Box::pin(version_unless_job(&client, &name)).await? {
            let found = client.readable_jobs(version.version.origin.job.as_slice()).await?.pop();
            let Some(job) = found else {
                return Box::pin(self.without_job(&client, &version, output)).await;
            };
            job
        } else {
            client.job(self.job.resolve_one(&client).await?).await?
        };
        let mut earlier = recipe_of(&job)?;
        keep_length(&job, &mut earlier, &changes, output)?;
        note_changed_data(&job, &changes, output).await?;
        if self.print {
            pin_references(&client, &job, &mut earlier, output).await?;
            let recipe = json!(self.args.changed(&earlier, &changes, output)?);
            return output.show(&JobRecipe { job: job.id, recipe });
        }
        let mut submitter = Submitter::new(&self.args.send, output);
        let (spec, run) = submitter.derived(context, &job, &earlier, &changes, &self.args).await?;
        if !self.no_tags {
            submitter.inherited.push(job.annotation.for_clone());
            if !changes.is_empty() {
                note_inherited_tags(&job, "--no-tags leaves them out", output);
            }
        }
        let submission = Submission::Jobs(vec![spec]);
        if !self.args.send.dry_run {
            return submitter.finish(&client, submission).await;
        }
        let fleet = submitter.dry_run(&client, submission).await?;
        let added: Vec<_> = run.inputs()?.into_iter().filter(|file| !file.is_stored()).collect();
        let keys = RecipeKeys { vision: None, ..run.recipe.keys().clone() };
        let recipe = JobRecipe { job: job.id, recipe: json!(keys) };
        output.show(&Plan { recipe, added: &added, fleet })
    }

    /// Prints the recipe of a version whose job the user cannot read. No clone can be submitted.
    async fn without_job(
        &self,
        client: &Client,
        version: &Version,
        output: &Output,
    ) -> Result<(), Failure> {
        let id = &version.id;
        let card = card_of_version(client, version).await?;
        let Some((job, card)) = version.version.origin.job.zip(card) else {
            return Err(Failure::new(
                "not_found",
                format!("{id} was not made by a job of the fleet"),
            )
            .hint(format!("`fleetune adapters card {id}` shows what is known of its training")));
        };
        let gone =
            format!("{id} keeps no rows, and job {job} was removed or is not shared with you");
        if !self.print {
            return Err(Failure::new("not_found", gone).hint(format!(
                "`fleetune job clone {id} --print` gives its recipe, which you can submit with your files"
            )));
        }
        let earlier = RecipeKeys::read(&json!(card.recipe()).to_string())?;
        let recipe = json!(self.args.changed(&earlier, &self.set.changes()?, output)?);
        output.note(&format!("{gone}; this is the recipe of its card, so check the paths in it"));
        output.show(&JobRecipe { job, recipe })
    }
}

/// Names the step of a trial whose weights are early ones. Ends its `recipe` there if `changes` remove
/// the validation set, without which the clone cannot choose a step itself.
fn keep_length(
    job: &JobView,
    recipe: &mut RecipeKeys,
    changes: &Changes,
    output: &Output,
) -> Result<(), Failure> {
    let Some(length) = KeptLength::of(job).filter(|it| job.sweep.is_some() && it.is_early()) else {
        return Ok(());
    };
    let origin = format!("job {} has the weights of", job.id);
    let changed = changes.apply(recipe)?.file;
    if recipe.holds_out_rows() && !changed.holds_out_rows() {
        return length.apply_to(recipe, changes, &origin, output);
    }
    let kept = if changed.loads_best_model() { "best" } else { "last" };
    output.note(&format!(
        "{origin} {length}; the clone does not stop at that step, and keeps its own {kept} \
         weights; `fleetune sweep best` gives the best trial's recipe with its length"
    ));
    Ok(())
}

/// Result of a dry run.
struct Plan<'a> {
    recipe: JobRecipe,
    added: &'a [InputFile],
    fleet: Plans,
}

/// `job clone --print` and `sweep best` print one object.
///
/// `job`, `recipe`: The job and its recipe.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ClonePlan {
    #[serde(flatten)]
    recipe: Value,
    /// `files`, `fleet`: With `job clone --dry-run`, the files that it would upload, and
    /// [where the job would run](#why-a-job-waits).
    files: Vec<ListedFile>,
    fleet: Option<Value>,
}

impl Show for Plan<'_> {
    fn table(&self, style: Style) -> String {
        let mut parts = vec![self.recipe.table(style)];
        parts.extend(self.fleet.first().map(|it| it.table(style)));
        let file =
            |file: &InputFile| format!("new: {}, {}\n", sanitize_line(&file.place()), file.bytes);
        parts.push(format!("{}nothing was sent", self.added.iter().map(file).collect::<String>()));
        parts.join("\n\n")
    }

    fn json(&self) -> Value {
        to_json(&ClonePlan {
            recipe: self.recipe.json(),
            files: self.added.iter().map(InputFile::listed).collect(),
            fleet: self.fleet.first().map(|it| it.json()),
        })
    }

    fn quiet(&self) -> String {
        self.added.iter().map(InputFile::place).collect::<Vec<_>>().join("\n")
    }
}
