//! `fleetune job resume`.

use clap::Args;
use fleetune_proto::ErrorCode;
use fleetune_shared::JobSpec;
use fleetune_shared::ending::Ending;
use fleetune_shared::view::JobSummary;

use super::change::change_each;
use super::selection::JobArgs;
use super::wait::wait_and_show;
use crate::Failure;
use crate::commands::submission::{Plans, Submitter, TrainingArgs};
use crate::context::Context;
use crate::fleet::{Submitted, note_repeated_trials};
use crate::output::generates_in_parts;
use crate::recipe::SetArgs;

/// Continue stopped, cancelled, failed or pruned jobs from their checkpoints, as new jobs.
///
/// The new job belongs to the same user, and has the earlier steps in its curves. It fills a
/// stopped, failed or cancelled trial as with `job retry`, and is otherwise in no sweep.
/// Resuming a job twice makes another job, with a warning. With --sweep, it resumes that sweep's
/// stopped, failed and cancelled trials.
///
/// With --set, you may change keys that do not affect the result, name files that have moved, and
/// set a key to its default. You may split a step into other micro-batches, although that changes
/// the result of losses that are computed over a micro-batch, as in KTO and ORPO. A reward's
/// program, URL and `timeout` may change, but not its name or weight; set `name` to keep the name
/// of a renamed function. The base, `init_adapter`, reward models, training rows and evaluation
/// files must have the contents that the run began with.
#[derive(Debug, Args)]
pub(crate) struct Resume {
    #[command(flatten)]
    jobs: JobArgs,
    #[command(flatten)]
    set: SetArgs,
    #[command(flatten)]
    args: TrainingArgs,
}

impl Resume {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let (changes, send) = (self.set.changes()?, &self.args.send);
        let is_changed =
            !changes.is_empty() || self.args.places() || send.name.is_some() || send.user.is_some();
        let (mut submitted, mut plans) = (Submitted::default(), Plans::default());
        let ids = self.jobs.own_unrepeated(&client, output, is_unfinished).await?;
        let resume = async |id| {
            let job = client.job(id).await?;
            refuse_stopping(&JobSummary::from(&job))?;
            let (mut submitter, mut spec) = (Submitter::new(send, output), None);
            submitter.resumes = true;
            if is_changed {
                let changed = submitter.repeated(context, &job, &changes, &self.args).await?;
                spec = Some(JobSpec { user: job.user.clone(), ..changed });
            }
            let submission = submitter.resumption(&client, &job, spec).await?;
            if send.dry_run {
                plans.0.extend(submitter.dry_run(&client, submission).await?.0);
                return Ok(job);
            }
            let sent = submitter.send(&client, submission).await?;
            let new = sent.ids();
            submitted.accepted.extend(sent.accepted);
            Box::pin(note_repeated_trials(&client, std::slice::from_ref(&job), &new, output))
                .await?;
            if let Some(((new, _), step)) = submitted.accepted.last().zip(job.checkpoint_step) {
                let from = if generates_in_parts(&job) {
                    "with all its saved rows".into()
                } else {
                    format!("after step {step}")
                };
                output.note(&format!("job {new} continues job {id} {from}"));
            }
            Ok::<_, Failure>(job)
        };
        let outcome = Box::pin(change_each(&self.jobs, &ids, output, resume)).await.map(drop);
        match outcome {
            Ok(()) if send.dry_run => output.show(&plans),
            Ok(()) if send.waits() && !send.follow => {
                send.timeout
                    .limit(&client, Box::pin(wait_and_show(&client, &submitted.ids(), output)))
                    .await
            }
            Ok(()) => send.report(&client, &submitted, output).await,
            Err(_) if submitted.accepted.is_empty() => outcome,
            Err(_) => output.show(&submitted).and(outcome),
        }
    }
}

/// Refuses a job that was told to stop and has not ended yet.
fn refuse_stopping(job: &JobSummary) -> Result<(), Failure> {
    if !job.is_stopping() {
        return Ok(());
    }
    Err(Failure::new(ErrorCode::Invalid.as_str(), format!("job {} is still stopping", job.id))
        .hint(format!("run `fleetune job wait {}`, then resume it", job.id)))
}

/// Returns whether a trial has ended with a checkpoint, and not by the decision of its sweep.
fn is_unfinished(trial: &JobSummary) -> bool {
    matches!(trial.ending(), Some(Ending::Stopped(_) | Ending::Failed | Ending::Cancelled))
        && trial.checkpoint_step.is_some()
}
