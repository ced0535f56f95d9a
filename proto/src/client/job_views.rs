//! Requests for jobs.

use fleetune_shared::JobId;
use fleetune_shared::view::{JobFilter, JobPage, JobView};

use super::watch::JobWatch;
use super::watch_jobs::LineWatch;
use super::{Client, ClientError};
use crate::routes;

impl Client {
    /// Returns a job.
    pub async fn job(&self, id: JobId) -> Result<JobView, ClientError> {
        self.ask(routes::GET_JOB, &id).await
    }

    /// Returns those of the jobs that exist and that the caller may read.
    pub async fn readable_jobs(&self, ids: &[JobId]) -> Result<Vec<JobView>, ClientError> {
        let (mut found, mut remaining) = (Vec::new(), ids.to_vec());
        while !remaining.is_empty() {
            let batch = self.ask(routes::GET_JOBS, &remaining).await?;
            found.extend(batch.jobs);
            remaining = batch.remaining;
        }
        Ok(found)
    }

    /// Returns one page of the jobs that match a filter, newest first.
    pub async fn job_page(&self, filter: &JobFilter) -> Result<JobPage, ClientError> {
        self.ask(routes::LIST_JOBS, filter).await
    }

    /// Returns all jobs that match a filter, or as many as its limit allows, newest first.
    pub async fn jobs(&self, filter: JobFilter) -> Result<JobPage, ClientError> {
        let mut all = self.job_page(&filter).await?;
        while let Some(next) = all.next {
            let left = filter.limit.map(|limit| limit.saturating_sub(all.jobs.len() as u32));
            if left == Some(0) {
                break;
            }
            let page = JobFilter { after: Some(next), limit: left, ..filter.clone() };
            let page = self.job_page(&page).await?;
            all.jobs.extend(page.jobs);
            all.next = page.next;
        }
        Ok(all)
    }

    /// Returns the first `limit` waiting jobs, in the order in which they will be placed.
    pub async fn queue(&self, limit: u32) -> Result<JobPage, ClientError> {
        self.ask(routes::LIST_QUEUE, &limit).await
    }

    /// Streams changes of a job until it has ended.
    pub fn watch(&self, id: JobId, logs: bool) -> JobWatch {
        JobWatch::new(self.clone(), id, logs)
    }

    /// Streams changes of several jobs until they have ended.
    pub fn watch_jobs(&self, ids: &[JobId]) -> LineWatch {
        LineWatch::new(self.clone(), ids)
    }
}
