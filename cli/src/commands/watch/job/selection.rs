//! Arguments by which commands take several jobs.

use clap::Args;
use fleetune_proto::Client;
use fleetune_shared::view::JobSummary;
use fleetune_shared::{JobId, JobLookup};

use crate::Failure;
use crate::fleet::{Selector, sweep_jobs, sweep_name};
use crate::output::Output;

#[derive(Debug, Args)]
pub(super) struct JobArgs {
    /// Jobs: 7, 3-5, last, a name, name:007
    #[arg(required_unless_present = "sweep", value_name = "JOB")]
    pub(super) jobs: Vec<Selector>,
    /// The trials of this sweep, or of the `last` one
    #[arg(long, value_name = "NAME", conflicts_with = "jobs")]
    pub(super) sweep: Option<String>,
}

impl JobArgs {
    /// Returns the jobs to read.
    pub(super) async fn all(
        &self,
        client: &Client,
        output: &Output,
    ) -> Result<Vec<JobId>, Failure> {
        match self.sweep {
            Some(_) => self.own(client, output, |_| true).await,
            None => Selector::resolve_all(&self.jobs, client).await,
        }
    }

    /// Returns the jobs to change. Of a sweep, they are the trials that `applies` accepts.
    pub(super) async fn own(
        &self,
        client: &Client,
        output: &Output,
        applies: fn(&JobSummary) -> bool,
    ) -> Result<Vec<JobId>, Failure> {
        let Some(name) = &self.sweep else {
            return Selector::resolve_own(&self.jobs, client).await;
        };
        let (_, trials) = sweep_jobs(client, name).await?;
        let ids: Vec<_> = trials.into_iter().filter(applies).map(|job| job.id).collect();
        if ids.is_empty() {
            output.note("the sweep has no trial that this command applies to");
        }
        Ok(ids)
    }

    /// Returns the jobs to retry or resume. Of a sweep, it leaves out those whose trials have been
    /// repeated since.
    pub(super) async fn own_unrepeated(
        &self,
        client: &Client,
        output: &Output,
        applies: fn(&JobSummary) -> bool,
    ) -> Result<Vec<JobId>, Failure> {
        let mut ids = self.own(client, output, applies).await?;
        if let Some(name) = &self.sweep {
            let name = sweep_name(client, name).await?;
            let trials = client.sweep(&name).await?.trials;
            ids.retain(|id| trials.iter().any(|trial| trial.job == Some(*id)));
        }
        Ok(ids)
    }

    /// Returns whether a range has selected a job, which may thus be another user's by accident.
    pub(super) fn has_in_range(&self, id: JobId) -> bool {
        let mut targets = self.jobs.iter().map(|it| it.reference.target());
        targets.any(|it| matches!(it, JobLookup::Range(from, to) if (*from..=*to).contains(&id)))
    }
}
