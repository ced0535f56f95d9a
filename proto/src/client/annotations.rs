//! Requests with tags and notes.

use fleetune_shared::view::JobView;
use fleetune_shared::{AnnotatedSubmission, AnnotationChange, JobId, RequestId};

use super::{Client, ClientError};
use crate::routes;
use crate::routes::messages::{AnnotateRequest, Outcome, SubmitRequest};

impl Client {
    /// Submits work with tags and notes. Returns the outcomes of its jobs, or the name of its sweep
    /// or pipeline. A retry with the same request id returns the first reply.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn submit_annotated(
        &self,
        request: &RequestId,
        submission: AnnotatedSubmission,
    ) -> Result<(Vec<Outcome>, String), ClientError> {
        let message = SubmitRequest { request_id: request.clone(), work: submission };
        let reply = self.ask(routes::SUBMIT_WORK, &message).await?;
        Ok((reply.outcomes, reply.group))
    }

    /// Changes the tags and the note of a job in any phase.
    ///
    /// # Errors
    /// As [`Self::submit_annotated`].
    pub async fn annotate(
        &self,
        id: JobId,
        change: AnnotationChange,
    ) -> Result<JobView, ClientError> {
        self.ask(routes::ANNOTATE_JOB, &AnnotateRequest { job: id, change }).await
    }
}
