//! `fleetune job wait`.

use clap::Args;
use fleetune_proto::Client;
use fleetune_shared::JobId;

use crate::Failure;
use crate::commands::options::timeout::Timeout;
use crate::commands::submission::{require_all_succeeded, until_ended};
use crate::context::Context;
use crate::fleet::{Selected, Selector, show_jobs};
use crate::output::Output;

/// Wait until jobs have ended; exit with an error unless all succeeded.
///
/// The exit status is 0 if all jobs have succeeded, 124 after the timeout, and otherwise 1. A job
/// that a time limit has stopped has not succeeded, nor has a loop that is listed as `aborted`.
#[derive(Debug, Args)]
pub(crate) struct Wait {
    /// Jobs: 7, 3-5, last, a name, name:007
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
    #[command(flatten)]
    timeout: Timeout,
}

impl Wait {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        self.timeout.limit(&client, Box::pin(self.wait(&client, &context.output))).await
    }

    async fn wait(&self, client: &Client, output: &Output) -> Result<(), Failure> {
        let ids = Selector::resolve_checked(&self.jobs, client, Selected::refuse_sweep).await?;
        wait_and_show(client, &ids, output).await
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
