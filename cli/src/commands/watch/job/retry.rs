//! `fleetune job retry`.

use clap::Args;
use fleetune_proto::client::sweep_control::as_retries;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::view::{JobPhase, JobView};
use fleetune_shared::{JobId, JobSpec, Submission, job_ranges};
use serde_json::Value;

use super::selection::JobArgs;
use super::wait::wait_and_show;
use crate::Failure;
use crate::commands::submission::{Submitter, TrainingArgs};
use crate::context::Context;
use crate::fleet::{Started, note_repeated_trials};
use crate::output::{Output, Show, Style, sanitize_line, to_json};
use crate::recipe::SetArgs;

/// Submit failed or cancelled jobs again.
///
/// Each failed or cancelled training, merge or evaluation becomes a new job that starts from the
/// beginning. Other jobs are left out. --set changes the recipe of a training. With --sweep, it
/// retries only that sweep's failed trials.
///
/// The retry of a failed or cancelled trial fills that trial, also after the sweep has ended. It is
/// never pruned, and under `pbt` it trains alone. It may have another name, priority, GPU or a key
/// that only changes the speed. After any other change, or while a pipeline uses the sweep's result,
/// it is a job of its own, and a warning says so. A sweep that was stopped or cancelled waits for it,
/// but begins no other trial.
#[derive(Debug, Args)]
pub(crate) struct Retry {
    #[command(flatten)]
    jobs: JobArgs,
    /// Leave out cancelled jobs
    #[arg(long)]
    failed: bool,
    #[command(flatten)]
    set: SetArgs,
    #[command(flatten)]
    args: TrainingArgs,
}

impl Retry {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let jobs = self.select(&client, output).await?;
        let (changes, send) = (self.set.changes()?, &self.args.send);
        let (mut submitter, mut specs) = (Submitter::new(send, output), Vec::new());
        for job in &jobs {
            submitter.inherited.push(job.annotation.clone());
            // The view of a training job is enough, and coordinators of all releases have it.
            specs.push(
                if job.recipe_json.is_empty() && changes.is_empty() && !self.args.places() {
                    let (spec, priority) = (client.job_spec(job.id).await?, job.priority);
                    submitter.stored_work(
                        JobSpec { priority, user: String::new(), sweep: None, ..spec },
                        Some(job.id),
                    )
                } else {
                    submitter.repeated(context, job, &changes, &self.args).await?
                },
            );
        }
        if send.dry_run {
            return submitter.finish(&client, Submission::Jobs(specs)).await;
        }
        let earlier: Vec<JobId> = jobs.iter().map(|job| job.id).collect();
        let sending = Box::pin(submitter.send(&client, Submission::Jobs(specs)));
        let submitted = as_retries(&earlier, sending).await?;
        Box::pin(note_repeated_trials(&client, &jobs, &submitted.ids(), output)).await?;
        if send.follow {
            return send.report(&client, &submitted, output).await;
        }
        let resumable: Vec<_> = jobs.iter().filter(|job| job.checkpoint.is_some()).collect();
        if !resumable.is_empty() {
            let ids = job_ranges(resumable.iter().map(|job| &job.id));
            output.note(&format!(
                "a retry starts at step 0; `fleetune job resume` continues from the checkpoint of {ids}"
            ));
        }
        if send.waits() {
            let ids = submitted.ids();
            return send
                .timeout
                .limit(&client, Box::pin(wait_and_show(&client, &ids, output)))
                .await;
        }
        output.show(&Retried(earlier.into_iter().zip(submitted.accepted).collect()))
    }

    /// Returns the selected jobs that can be retried, oldest first for a sweep.
    async fn select(&self, client: &Client, output: &Output) -> Result<Vec<JobView>, Failure> {
        let ids = self
            .jobs
            .own_unrepeated(client, output, |trial| trial.phase == JobPhase::Failed)
            .await?;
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
            if is_unfinished && !job.kind().serves() { jobs.push(job) } else { others.push(id) }
        }
        let wanted =
            if self.failed || self.jobs.sweep.is_some() { "failed" } else { "failed or cancelled" };
        if jobs.is_empty() {
            let message = format!("no selected job is a {wanted} training, merge or evaluation");
            return Err(Failure::new("refused", message)
                .hint("`fleetune job clone JOB` trains a job again that has succeeded"));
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
            .map(|(old, (id, name))| {
                to_json(&Started::Job { id: id.0, name, retry_of: Some(old.0) })
            })
            .collect()
    }

    fn quiet(&self) -> String {
        self.0.iter().map(|(_, (id, _))| id.to_string()).collect::<Vec<_>>().join("\n")
    }
}
