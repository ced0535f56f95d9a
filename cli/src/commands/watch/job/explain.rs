//! `fleetune job explain`.

use clap::Args;

use crate::Failure;
use crate::context::Context;
use crate::fleet::Selector;
use crate::output::ExplanationReport;

/// Explain for each GPU why a job waits.
///
/// It also says when the job is expected to start, or why it has its GPU.
#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// A job: 7, last
    #[arg(value_name = "JOB")]
    job: Selector,
}

impl Explain {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        let id = self.job.resolve_one(&client).await?;
        let why = client.explain(id).await?;
        let agents = client.agents().await?;
        let placed_on = agents.iter().filter(|it| it.jobs.contains(&id)).map(|it| &it.name);
        context.output.show(&ExplanationReport::new(&why, placed_on))
    }
}
