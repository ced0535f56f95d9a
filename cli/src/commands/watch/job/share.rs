//! `fleetune job share`.

use clap::Args;
use fleetune_shared::UserName;

use super::change::change_each;
use crate::Failure;
use crate::context::Context;
use crate::fleet::Selector;
use crate::output::JobList;

#[derive(Debug, Args)]
pub(crate) struct Share {
    /// Jobs: 7, 3-5, last
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<Selector>,
    /// The other user
    #[arg(long, value_name = "USER")]
    with: UserName,
    /// End the user's access
    #[arg(long)]
    undo: bool,
}

impl Share {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let ids = Selector::resolve_all(&self.jobs, &client).await?;
        let change = async |id| client.share(id, &self.with, self.undo).await;
        let shared = change_each(&ids, change).await?;
        if !client.is_identified() {
            context.output.note("this coordinator has no logins: all users can read all jobs");
        }
        context.output.show(&JobList::new(&shared))
    }
}
