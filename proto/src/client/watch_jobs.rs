//! Watching several jobs over one stream.

use std::collections::BTreeSet;

use fleetune_shared::JobId;
use fleetune_shared::view::JobSummary;
use tonic::{Request, Status};

use super::retry::RetryPolicy;
use super::{Client, ClientError};
use crate::routes::messages::JobsChanged;
use crate::routes::{self, Replies};

/// Changes of several jobs until all have ended.
#[derive(Debug)]
pub struct LineWatch {
    client: Client,
    /// Jobs that are not known to have ended. They are requested again if the stream breaks.
    left: BTreeSet<JobId>,
    removed: BTreeSet<JobId>,
    stream: Option<Replies<JobsChanged>>,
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
    pub async fn next(&mut self) -> Result<Option<Vec<JobSummary>>, ClientError> {
        let mut retry = RetryPolicy::new();
        while !self.left.is_empty() {
            let status = match self.message().await {
                Ok(Some(JobsChanged { jobs, removed })) => {
                    let ended = jobs.iter().filter(|job| job.phase.is_final()).map(|job| job.id);
                    self.removed.extend(removed.iter().copied());
                    for id in ended.chain(removed) {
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

    async fn message(&mut self) -> Result<Option<JobsChanged>, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let request = Request::new(self.left.clone());
                let stream = routes::WATCH_JOBS.open(self.client.transport(), request).await?;
                self.client.note_answer();
                self.stream.insert(stream)
            }
        };
        stream.message().await
    }
}
