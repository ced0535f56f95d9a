//! `fleetune job logs`.

use clap::Args;
use fleetune_proto::Client;
use fleetune_shared::view::JobPhase;

use crate::Failure;
use crate::commands::job_log::LogArgs;
use crate::commands::options::timeout::{Timeout, needs};
use crate::commands::submission::require_success;
use crate::context::Context;
use crate::fleet::{Awaited, Selector, wait};
use crate::output::{Output, phase_word};

/// Print a job's log with its steps, evaluations and failures.
///
/// The log has the message of the last attempt that failed. `--follow` continues across restarts
/// and elections.
#[derive(Debug, Args)]
#[command(mut_arg("timeout", needs("follow")))]
pub(crate) struct Logs {
    /// A job: 7, last
    #[arg(value_name = "JOB")]
    job: Selector,
    /// Print new lines until the job has ended
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    timeout: Timeout,
    #[command(flatten)]
    log: LogArgs,
    /// Exit with an error if the job has ended without success
    #[arg(long)]
    exit_status: bool,
}

impl Logs {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let printing = Box::pin(self.print(&client, &context.output));
        self.timeout.limit_if(self.follow, &client, printing).await
    }

    async fn print(&self, client: &Client, output: &Output) -> Result<(), Failure> {
        let id = self.job.resolve_one(client).await?;
        let printing = Box::pin(async {
            let mut log = self.log.open(client, id, None, output).await?;
            log.print_until(|_| !self.follow).await?;
            Ok(log.job)
        });
        let job = if self.follow {
            wait(client, Awaited::Job(id), printing).await?
        } else {
            printing.await?
        };
        if self.follow && job.phase != JobPhase::Failed {
            output.note(&format!("job {id} has ended: {}", phase_word(&(&job).into())));
        }
        if self.exit_status && job.phase.is_final() { require_success(&job) } else { Ok(()) }
    }
}
