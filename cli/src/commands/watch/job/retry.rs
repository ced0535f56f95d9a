//! `fleetune job retry`.

use clap::Args;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::view::{JobFilter, JobPhase, JobView};
use fleetune_shared::{JobId, JobSpec, Recipe, job_ranges};
use serde_json::{Value, json};

use crate::Failure;
use crate::commands::training::sweep::sweep_name;
use crate::context::Context;
use crate::fleet::{Selector, inputs_removed, submit, training_job};
use crate::output::{Output, Show, Style, sanitize_line};
use crate::recipe::recipe_of;

/// Submits failed or cancelled jobs again, as new jobs that start from the beginning. Other jobs
/// are left out.
#[derive(Debug, Args)]
pub(crate) struct Retry {
    /// Jobs: 7, 3-5, last
    #[arg(value_name = "JOB", required_unless_present = "sweep")]
    jobs: Vec<Selector>,
    /// Take the failed trials of this sweep; the new jobs are no trials of it
    #[arg(long, value_name = "NAME", conflicts_with = "jobs")]
    sweep: Option<String>,
    /// Leave out cancelled jobs
    #[arg(long)]
    failed: bool,
    /// Priority of the new jobs [default: that of each earlier job]
    #[arg(long, allow_negative_numbers = true)]
    priority: Option<i32>,
}

impl Retry {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let jobs = self.select(&client, output).await?;
        let (ids, mut specs) = (jobs.iter().map(|job| job.id).collect::<Vec<_>>(), Vec::new());
        for job in &jobs {
            specs.push(spec_of(&client, job, self.priority.unwrap_or(job.priority)).await?);
        }
        let submitted = submit(&client, &specs).await.map_err(|it| inputs_removed(it, &ids))?;
        if !submitted.refused.is_empty() && !submitted.accepted.is_empty() {
            output.note(&format!("queued: {}", job_ranges(&submitted.ids())));
        }
        submitted.refusal(output.style_notes())?;
        let resumable: Vec<_> = jobs.iter().filter(|job| job.checkpoint.is_some()).collect();
        if !resumable.is_empty() {
            let ids = job_ranges(resumable.iter().map(|job| &job.id));
            output.note(&format!(
                "a retry starts at step 0; `fleetune job resume` continues from the checkpoint of {ids}"
            ));
        }
        output.show(&Retried(ids.into_iter().zip(submitted.accepted).collect()))
    }

    /// Returns the selected jobs that can be retried, oldest first for a sweep.
    async fn select(&self, client: &Client, output: &Output) -> Result<Vec<JobView>, Failure> {
        let ids = match &self.sweep {
            None => Selector::resolve_own(&self.jobs, client).await?,
            Some(name) => {
                let name = client.sweep(&sweep_name(client, name, output).await?).await?.name;
                let filter = JobFilter { sweep: Some(name), ..JobFilter::default() };
                let trials = client.jobs(filter).await?.jobs.into_iter().rev();
                trials.filter(|job| job.phase == JobPhase::Failed).map(|job| job.id).collect()
            }
        };
        let (mut jobs, mut others) = (Vec::new(), Vec::new());
        let is_single = ids.len() == 1;
        for id in ids {
            let job = match client.job(id).await {
                Err(error) if error.code == ErrorCode::Denied && !is_single => {
                    others.push(id);
                    continue;
                }
                job => job?,
            };
            let is_unfinished =
                job.phase == JobPhase::Failed || (job.phase == JobPhase::Cancelled && !self.failed);
            // A request starts a server.
            if is_unfinished && job.kind != "serve" { jobs.push(job) } else { others.push(id) }
        }
        let wanted =
            if self.failed || self.sweep.is_some() { "failed" } else { "failed or cancelled" };
        if jobs.is_empty() {
            let message = format!("no selected job is a {wanted} training, merge or evaluation");
            return Err(
                Failure::new("refused", message).hint("`fleetune job clone JOB` trains again")
            );
        }
        if !others.is_empty() {
            output.note(&format!(
                "only your {wanted} jobs are retried; left out: {}",
                job_ranges(&others)
            ));
        }
        Ok(jobs)
    }
}

/// Returns a new job with the work and the inputs of `job`, for the current user.
async fn spec_of(client: &Client, job: &JobView, priority: i32) -> Result<JobSpec, Failure> {
    // The view of a training job is enough, and coordinators of all releases have it.
    let spec = if job.recipe_json.is_empty() {
        client.job_spec(job.id).await?
    } else {
        let file = recipe_of(job)?;
        let is_own = file.priority.unwrap_or(0) == priority;
        let file = if is_own { file } else { RecipeFile { priority: Some(priority), ..file } };
        let recipe = Recipe::try_from(file)?.fit_model(&job.model)?;
        training_job(recipe, job.inputs.clone(), &job.model)
    };
    Ok(JobSpec {
        priority,
        user: String::new(),
        sweep: None,
        sweep_keys: job.sweep_keys.clone(),
        ..spec
    })
}

/// Earlier jobs, each with the number and the name of its new job.
struct Retried(Vec<(JobId, (JobId, String))>);

impl Show for Retried {
    fn table(&self, _style: Style) -> String {
        let lines = self.0.iter().map(|(old, (id, name))| {
            format!("job {id} {} is queued, as a retry of job {old}", sanitize_line(name))
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    fn json(&self) -> Value {
        self.0
            .iter()
            .map(|(old, (id, name))| json!({"id": id, "name": name, "retry_of": old}))
            .collect()
    }

    fn quiet(&self) -> String {
        self.0.iter().map(|(_, (id, _))| id.to_string()).collect::<Vec<_>>().join("\n")
    }
}
