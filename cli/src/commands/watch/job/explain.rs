//! `fleetune job explain`.

use std::collections::BTreeMap;

use clap::Args;
use fleetune_shared::AgentName;
use fleetune_shared::view::{AgentView, JobFilter, JobPhase, JobSummary};

use crate::Failure;
use crate::context::Context;
use crate::fleet::{Selector, listed_job};
use crate::output::{ExplanationReport, Mode};

/// Say why a job waits, who holds the GPUs, and when the job is expected to start.
///
/// For a job that runs, it says why the job has its GPU. With --verbose or in a pipe, it also lists
/// the parts of the job's memory, and the memory of each GPU.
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
        let mut report = ExplanationReport::new(&why, placed_on);
        // Scripts get no holders, and need not wait for the lists.
        if context.output.mode == Mode::Table
            && let Some(job) = listed_job(&client, id).await?
        {
            let phases = vec![JobPhase::Assigned, JobPhase::Running];
            let running = client.jobs(JobFilter { phases, ..JobFilter::default() }).await?;
            report = report.about(&job, holders(&agents, &running.jobs));
        }
        context.output.show(&report)
    }
}

/// Returns the `running` jobs of each agent.
fn holders(agents: &[AgentView], running: &[JobSummary]) -> BTreeMap<AgentName, Vec<JobSummary>> {
    let jobs_of = |agent: &AgentView| {
        running.iter().filter(|job| agent.jobs.contains(&job.id)).cloned().collect()
    };
    agents.iter().map(|agent| (agent.name.clone(), jobs_of(agent))).collect()
}
