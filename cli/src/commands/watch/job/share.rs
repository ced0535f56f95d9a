//! `fleetune job share`.

use clap::Args;
use fleetune_shared::UserName;
use fleetune_shared::view::JobSummary;

use super::change::change_each;
use super::selection::JobArgs;
use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selected, Selector};
use crate::output::JobList;

/// Let another user read a job with its log and files
///
/// `job show` names the readers of a job.
#[derive(Debug, Args)]
pub(crate) struct Share {
    #[command(flatten)]
    jobs: JobArgs,
    /// The other user
    ///
    /// The user must exist. The share ends when that user is revoked.
    #[arg(long, value_name = "USER")]
    with: UserName,
    /// End the user's access
    #[arg(long)]
    undo: bool,
}

impl Share {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let ids = match self.jobs.sweep {
            Some(_) => self.jobs.all(&client, &context.output).await?,
            None => {
                Selector::resolve_checked(&self.jobs.jobs, &client, Selected::refuse_sweep).await?
            }
        };
        let change = async |id| client.share(id, &self.with, self.undo).await;
        let shared = Box::pin(change_each(&self.jobs, &ids, &context.output, change)).await?;
        let lines = Vec::from_iter(shared.iter().map(JobSummary::from));
        context.output.show(&JobList::new(&lines))
    }
}
