//! Requests for jobs.

use fleetune_shared::JobId;
use fleetune_shared::open_view::{JobDetails, LinePage};
use fleetune_shared::view::JobFilter;

use super::watch::JobWatch;
use super::watch_jobs::LineWatch;
use super::{Client, ClientError};
use crate::convert::extended::{Extended, opened};
use crate::v1;

impl Client {
    /// Returns a job.
    pub async fn job(&self, id: JobId) -> Result<JobDetails, ClientError> {
        let message = v1::JobRequest { job: id.0 };
        let send = || async { self.job_views().get_job(message).await };
        let Extended { reply, extras } =
            Extended::<v1::Job>::decode(&self.call_with_retry(send).await?)?;
        Ok(opened(vec![reply], extras)?.remove(0))
    }

    /// Returns those of the jobs that exist and that the caller may read.
    pub async fn readable_jobs(&self, ids: &[JobId]) -> Result<Vec<JobDetails>, ClientError> {
        let mut found = Vec::new();
        let mut message = v1::GetJobsRequest { jobs: ids.iter().map(|id| id.0).collect() };
        while !message.jobs.is_empty() {
            let send = || async { self.job_views().get_jobs(message.clone()).await };
            let reply = self.call_with_retry(send).await?;
            let Extended { reply, extras } = Extended::<v1::GetJobsReply>::decode(&reply)?;
            found.extend(opened(reply.jobs, extras)?);
            message.jobs = reply.remaining;
        }
        Ok(found)
    }

    /// Returns one page of the jobs that match a filter, newest first.
    pub async fn job_page(&self, filter: &JobFilter) -> Result<LinePage, ClientError> {
        let message = || v1::ListJobsRequest::from(filter.clone());
        let send = || async { self.job_views().list_jobs(message()).await };
        page(&self.call_with_retry(send).await?)
    }

    /// Returns all jobs that match a filter, or as many as its limit allows, newest first.
    pub async fn jobs(&self, filter: JobFilter) -> Result<LinePage, ClientError> {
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
    pub async fn queue(&self, limit: u32) -> Result<LinePage, ClientError> {
        let message = v1::QueueRequest { limit };
        let send = || async { self.job_views().queue(message).await };
        page(&self.call_with_retry(send).await?)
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

fn page(reply: &v1::ExtendedReply) -> Result<LinePage, ClientError> {
    let Extended { reply: v1::ListJobsReply { jobs, total, next }, extras } =
        Extended::decode(reply)?;
    Ok(LinePage { jobs: opened(jobs, extras)?, total, next: next.map(JobId) })
}
