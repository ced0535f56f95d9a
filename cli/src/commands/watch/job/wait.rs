//! `fleetune job wait`.

use std::time::Duration;

use clap::Args;
use fleetune_proto::Client;
use fleetune_shared::JobId;

use crate::Failure;
use crate::commands::remove::positive_duration;
use crate::commands::submission::{require_all_succeeded, until_ended};
use crate::commands::training::sweep;
use crate::context::Context;
use crate::fleet::{Selected, Selector, show_jobs, sweep_name};
use crate::output::Output;

/// Exit status after `--timeout`, as that of timeout(1).
const TIMED_OUT: u8 = 124;

/// Wait until jobs have ended; exit with an error unless all succeeded.
///
/// The exit status is 0 if all jobs have succeeded, 124 after the timeout, and otherwise 1. With
/// `--sweep`, it is that of `sweep --wait`. The command survives a restart of the coordinator that
/// takes up to a minute. A loop that is listed as `aborted` has not succeeded.
#[derive(Debug, Args)]
pub(crate) struct Wait {
    /// Jobs: 7, 3-5, last, a name, name:007
    #[arg(required_unless_present = "sweep", conflicts_with = "sweep", value_name = "JOB")]
    jobs: Vec<Selector>,
    /// Wait for this sweep instead, also for the trials that it has not begun
    #[arg(long, value_name = "NAME")]
    sweep: Option<String>,
    /// Give up after this time, such as 90s or 2h, with exit status 124; the jobs continue
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    timeout: Option<Duration>,
}

impl Wait {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let wait = Box::pin(self.wait(context));
        let Some(limit) = self.timeout else { return wait.await };
        tokio::time::timeout(limit, wait).await.unwrap_or_else(|_| {
            let failure = Failure::new("timeout", "not all jobs have ended within --timeout");
            Err(failure.hint("they continue; `fleetune jobs` lists them").status(TIMED_OUT))
        })
    }

    async fn wait(&self, context: &Context) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        if let Some(name) = &self.sweep {
            let name = sweep_name(&client, name).await?;
            sweep::resume_if_extended(&client, &name, output).await?;
            return sweep::wait_for(&client, &name, false, output).await;
        }
        let ids = Selector::resolve_checked(&self.jobs, &client, Selected::refuse_sweep).await?;
        wait_and_show(&client, &ids, output).await
    }
}

/// Waits until jobs have ended and prints them. Returns an error unless all have succeeded.
pub(super) async fn wait_and_show(
    client: &Client,
    ids: &[JobId],
    output: &Output,
) -> Result<(), Failure> {
    let jobs = until_ended(client, ids, output).await?;
    show_jobs(client, &jobs, output).await?;
    require_all_succeeded(client, &jobs).await
}
