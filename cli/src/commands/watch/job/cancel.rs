//! `fleetune job cancel`.

use clap::{Args, ValueEnum};
use fleetune_proto::Client;
use fleetune_shared::JobId;
use fleetune_shared::view::{JobPhase, JobSummary, JobView};
use fleetune_shared::view_query::Importances;

use super::cancellation::{Cancellation, Filter, cancel_sweep};
use super::change::{change_each, note_ended};
use super::selection::JobArgs;
use crate::Failure;
use crate::commands::options::user::UserFilter;
use crate::commands::question::Question;
use crate::context::Context;
use crate::fleet::{Selector, fleet_user, show_whole_jobs, sweep_jobs, sweep_name};
use crate::output::{JobList, Mode, Output, Show, describe_cancelled, sanitize_line};
use crate::terminal;

/// Number of jobs that are listed above the question.
const LISTED_MAX: usize = 15;

/// Cancel jobs at once, without a result; their last checkpoints stay.
///
/// It says which checkpoint each job keeps, and names the jobs that had already ended. A job must
/// match all given options.
///
/// --mine, --user and --sweep also cancel the selected sweeps and pipelines, which would otherwise
/// begin new jobs. With --phase or a JOB, sweeps and pipelines are not cancelled.
#[derive(Debug, Args)]
#[command(mut_arg("jobs", |jobs| jobs.required_unless_present_any(["mine", "user", "phase"])))]
#[command(
    override_usage = "fleetune job cancel [OPTIONS] <JOB...|--mine|--phase PHASE|--sweep NAME>"
)]
pub(crate) struct Cancel {
    #[command(flatten)]
    jobs: JobArgs,
    #[command(flatten)]
    owner: UserFilter,
    /// Only jobs in this phase; may be given several times
    ///
    /// Without JOB, --sweep or --user, it takes only your own jobs, also if you are an admin.
    #[arg(long, value_name = "PHASE")]
    phase: Vec<Phase>,
    /// Ask no question
    ///
    /// With --mine, --user or --phase, a command that you type at a terminal lists the jobs and asks
    /// first. A command in a script, in a pipe or with `--output json` never asks.
    #[arg(long, short)]
    yes: bool,
}

/// Phase of a job that has not ended.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Phase {
    #[value(alias = "pending")]
    Queued,
    Assigned,
    Running,
    Paused,
}

impl From<Phase> for JobPhase {
    fn from(phase: Phase) -> Self {
        match phase {
            Phase::Queued => Self::Queued,
            Phase::Assigned => Self::Assigned,
            Phase::Running => Self::Running,
            Phase::Paused => Self::Paused,
        }
    }
}

impl Cancel {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        if self.owner.is_given() || !self.phase.is_empty() {
            return Box::pin(self.cancel_filtered(&client, output)).await;
        }
        let ids = self.jobs.own(&client, output, |job| !job.phase.is_final()).await?;
        if let Some(name) = &self.jobs.sweep {
            let name = sweep_name(&client, name).await?;
            // New trials would take the places of the cancelled ones.
            if !client.sweep_with(&name, Importances::Omitted).await?.phase.is_final() {
                cancel_sweep(&client, &name, output).await?;
            }
        }
        self.cancel_jobs(&client, &ids, output).await
    }

    async fn cancel_filtered(&self, client: &Client, output: &Output) -> Result<(), Failure> {
        let filter = self.filter(client).await?;
        let mut plan = Cancellation::read(client, &filter).await?;
        let asks = !plan.is_empty() && !self.yes && terminal::is_typed(output);
        if asks {
            list_jobs(&plan, output);
        }
        plan.consequences.iter().for_each(|note| output.note(note));
        if asks {
            let text = format!("Cancel {}?", plan.summary());
            let question = Question { text, action: "cancellation", done: "cancelled" };
            question.require_yes(output).await?;
            plan.keep_those_in(&Cancellation::read(client, &filter).await?, output);
        }
        plan.cancel_groups(client, output).await?;
        if plan.jobs.is_empty() && output.mode == Mode::Table {
            if plan.is_empty() {
                output.note(&nothing_selected(&filter));
            }
            return Ok(());
        }
        self.cancel_jobs(client, &plan.ids(), output).await
    }

    async fn filter(&self, client: &Client) -> Result<Filter, Failure> {
        let JobArgs { jobs, sweep } = &self.jobs;
        let mut filter = Filter {
            user: self.owner.name(client).await?,
            phases: self.phase.iter().map(|phase| (*phase).into()).collect(),
            sweep: None,
            named: None,
        };
        if let Some(name) = sweep {
            filter.sweep = Some(sweep_jobs(client, name).await?.0);
        } else if !jobs.is_empty() {
            filter.named = Some(Selector::resolve_own(jobs, client).await?);
        } else if filter.user.is_none() {
            filter.user = Some(fleet_user(client).await?);
        }
        Ok(filter)
    }

    async fn cancel_jobs(
        &self,
        client: &Client,
        ids: &[JobId],
        output: &Output,
    ) -> Result<(), Failure> {
        let cancel = async |id| {
            let job = client.cancel(id).await?;
            if let Some(kept) = describe_cancelled(&job) {
                output.note(&kept);
            }
            Ok::<_, Failure>(job)
        };
        let cancelled = change_each(&self.jobs, ids, output, cancel).await?;
        let (done, ended): (Vec<_>, Vec<_>) =
            cancelled.iter().partition(|job| job.phase == JobPhase::Cancelled);
        if done.into_iter().any(has_trained) {
            output.note(
                "steps after the last checkpoint are lost; `fleetune job stop` in place of `cancel` saves them and makes a result",
            );
        }
        note_ended("not cancelled", ended, output);
        show_whole_jobs(&cancelled, output)
    }
}

/// Returns whether a job has trained for at least one step.
fn has_trained(job: &JobView) -> bool {
    job.kind().trains() && JobSummary::from(job).steps.or(job.checkpoint_step).is_some()
}

/// Prints the first jobs of a cancellation.
fn list_jobs(plan: &Cancellation, output: &Output) {
    let (listed, others) = plan.jobs.split_at(plan.jobs.len().min(LISTED_MAX));
    if !listed.is_empty() {
        output.note(&JobList::new(listed).table(output.style_notes()));
    }
    if !others.is_empty() {
        output.note(&format!("and {} more", others.len()));
    }
}

fn nothing_selected(filter: &Filter) -> String {
    let whose = match filter.user.as_deref() {
        None => String::new(),
        Some("") => " without a user".into(),
        Some(user) => format!(" of `{user}`"),
    };
    sanitize_line(&format!("no unfinished job{whose} matches the options; nothing was cancelled"))
}
