//! `fleetune job explain`.

use clap::Args;
use fleetune_proto::ErrorCode;
use fleetune_proto::internal::ReadsJobs;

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
        // Every user may ask why a job waits, but not read all of its details.
        let job = match client.views().job(id).await {
            Err(error) if error.code == ErrorCode::Denied => None,
            job => Some(job?).filter(|job| !job.phase.is_final()),
        };
        let placed_on = job.as_ref().and_then(|job| job.agent.as_ref());
        context.output.show(&ExplanationReport::new(&why, placed_on))
    }
}
