//! Watching several jobs over one stream.

use std::collections::BTreeSet;

use fleetune_shared::JobId;
use fleetune_shared::open_view::JobLine;
use tonic::{Status, Streaming};

use super::retry::RetryPolicy;
use super::{Client, ClientError};
use crate::convert::extended::{Extended, opened};
use crate::v1;

/// Changes of several jobs until all have ended.
#[derive(Debug)]
pub struct LineWatch {
    client: Client,
    /// Jobs that are not known to have ended. They are requested again if the stream breaks.
    left: BTreeSet<JobId>,
    removed: BTreeSet<JobId>,
    stream: Option<Streaming<v1::ExtendedReply>>,
}

impl LineWatch {
    pub(super) fn new(client: Client, ids: &[JobId]) -> Self {
        Self { client, left: ids.iter().copied().collect(), removed: BTreeSet::new(), stream: None }
    }

    /// Returns the jobs of which the coordinator has said that they do not exist.
    #[must_use]
    pub fn removed(&self) -> &BTreeSet<JobId> {
        &self.removed
    }

    /// Returns the jobs that have changed: all jobs at first, `None` after all have ended.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Any [`ClientError`], such as a coordinator that cannot be reached in time.
    pub async fn next(&mut self) -> Result<Option<Vec<JobLine>>, ClientError> {
        let mut retry = RetryPolicy::new();
        while !self.left.is_empty() {
            let status = match self.message().await {
                Ok(Some(reply)) => {
                    let Extended { reply: v1::JobsChanged { jobs, removed }, extras } =
                        Extended::decode(&reply)?;
                    let jobs: Vec<JobLine> = opened(jobs, extras)?;
                    let ended = jobs.iter().filter(|job| job.phase.is_final()).map(|job| job.id);
                    self.removed.extend(removed.iter().copied().map(JobId));
                    for id in ended.chain(removed.into_iter().map(JobId)) {
                        self.left.remove(&id);
                    }
                    return Ok(Some(jobs));
                }
                // A coordinator that shuts down ends its streams without an error. Its jobs continue.
                Ok(None) => Status::unavailable("the stream ended"),
                Err(status) => status,
            };
            self.stream = None;
            retry.wait_for_retry(&self.client, &status).await?;
        }
        Ok(None)
    }

    async fn message(&mut self) -> Result<Option<v1::ExtendedReply>, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let jobs = self.left.iter().map(|job| job.0).collect();
                let request = v1::WatchJobsRequest { jobs };
                let stream = self.client.job_views().watch_jobs(request).await?.into_inner();
                self.client.note_answer();
                self.stream.insert(stream)
            }
        };
        stream.message().await
    }
}
