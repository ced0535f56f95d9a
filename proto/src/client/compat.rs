//! Requests for the released views of jobs. They are those of `job_views` without the extras.

use std::collections::BTreeSet;

use fleetune_shared::internal::{LinePage, Open, Overview};
use fleetune_shared::view::{FleetView, JobFilter, JobPage, JobSummary, JobView};
use fleetune_shared::{JobId, Samples, StepMetrics};

use super::fleet_views_compat::released_overview;
use super::job_views::ReadsJobs;
use super::watch::{JobEvent, JobWatch, LogLine};
use super::watch_jobs::LineWatch;
use super::{Client, ClientError};

fn released<V, X>(views: Vec<Open<V, X>>) -> Vec<V> {
    views.into_iter().map(Open::into_released).collect()
}

fn released_page(LinePage { jobs, total, next }: LinePage) -> JobPage {
    JobPage { jobs: released(jobs), total, next }
}

impl Client {
    /// Returns a job.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`](super::ErrorCode::NotFound) and any other [`ClientError`].
    pub async fn job(&self, id: JobId) -> Result<JobView, ClientError> {
        self.views().job(id).await.map(Open::into_released)
    }

    /// Returns those of the jobs that exist and that the caller may read. A coordinator of an earlier
    /// release returns none.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn readable_jobs(&self, ids: &[JobId]) -> Result<Vec<JobView>, ClientError> {
        self.views().readable_jobs(ids).await.map(released)
    }

    /// Returns one page of the jobs that match a filter, newest first.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn job_page(&self, filter: &JobFilter) -> Result<JobPage, ClientError> {
        self.views().job_page(filter).await.map(released_page)
    }

    /// Returns all jobs that match a filter, or as many as its limit allows, newest first. Requests
    /// several pages if necessary.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn jobs(&self, filter: JobFilter) -> Result<JobPage, ClientError> {
        self.views().jobs(filter).await.map(released_page)
    }

    /// Returns the first `limit` waiting jobs, in the order in which they will be placed.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn queue(&self, limit: u32) -> Result<JobPage, ClientError> {
        self.views().queue(limit).await.map(released_page)
    }

    /// Returns an overview: all agents, the jobs on GPUs, and the first jobs of the queue.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn overview(&self) -> Result<FleetView, ClientError> {
        let Overview { agents, jobs, queued, succeeded, failed, ended, sweeps, .. } =
            Box::pin(released_overview(self.views())).await?;
        Ok(FleetView {
            agents: released(agents),
            jobs: released(jobs),
            queued,
            succeeded,
            failed,
            ended: released(ended),
            sweeps: released(sweeps),
        })
    }

    /// Streams changes of a job until it has ended. The stream reconnects after a restart of the
    /// coordinator.
    #[must_use]
    pub fn watch(&self, id: JobId, logs: bool) -> Watch {
        Watch(self.views().watch(id, logs))
    }

    /// Streams changes of several jobs until they have ended. The stream reconnects after a restart
    /// of the coordinator.
    #[must_use]
    pub fn watch_jobs(&self, ids: &[JobId]) -> WatchJobs {
        WatchJobs(self.views().watch_jobs(ids))
    }
}

/// Event of a job.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchEvent {
    /// Current state of the job.
    Job(Box<JobView>),
    /// Metrics of a completed step. Each step is reported once and in order.
    Metrics(StepMetrics),
    /// New log line.
    Log(LogLine),
    /// Latest sample answers, sent with the log. A slow reader misses some generations.
    Samples(Samples),
}

/// Stream of a job's events until it has ended.
#[derive(Debug)]
pub struct Watch(JobWatch);

impl Watch {
    /// Returns the next event, or `None` after the job has ended.
    ///
    /// # Errors
    /// Any [`ClientError`], for example if the coordinator stays unavailable.
    pub async fn next(&mut self) -> Result<Option<WatchEvent>, ClientError> {
        Ok(self.0.next().await?.map(|event| match event {
            JobEvent::Job(job) => WatchEvent::Job(Box::new(job.into_released())),
            JobEvent::Metrics(metrics) => WatchEvent::Metrics(metrics),
            JobEvent::Log(line) => WatchEvent::Log(line),
            JobEvent::Samples(samples) => WatchEvent::Samples(samples),
        }))
    }
}

/// Changes of several jobs until all have ended.
#[derive(Debug)]
pub struct WatchJobs(LineWatch);

impl WatchJobs {
    /// Returns the jobs of which the coordinator has said that they do not exist.
    #[must_use]
    pub fn removed(&self) -> &BTreeSet<JobId> {
        self.0.removed()
    }

    /// Returns the jobs that have changed: all jobs at first, `None` after all have ended.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Any [`ClientError`], such as a coordinator that cannot be reached in time.
    pub async fn next(&mut self) -> Result<Option<Vec<JobSummary>>, ClientError> {
        Ok(self.0.next().await?.map(released))
    }
}
