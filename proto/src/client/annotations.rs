//! Requests with tags and notes.

use fleetune_shared::view::JobView;
use fleetune_shared::{AnnotatedSubmission, AnnotationChange, JobId, RequestId};

use super::fleet::outcome;
use super::{Client, ClientError, Outcome, REPLY_BYTES_MAX};
use crate::v1;
use crate::v1::admission_client::AdmissionClient;
use crate::v1::annotations_client::AnnotationsClient;
use crate::v1::submission_request::Submission as Message;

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
        let mut message = v1::SubmissionRequest::from(submission);
        if let Some(
            Message::Jobs(v1::SubmitRequest { request_id, .. })
            | Message::Resume(v1::ResumeJobRequest { request_id, .. })
            | Message::ResumeSaved(v1::ResumeSavedRequest { request_id, .. })
            | Message::Sweep(v1::StartSweepRequest { request_id, .. })
            | Message::Pipeline(v1::StartPipelineRequest { request_id, .. }),
        ) = &mut message.submission
        {
            request_id.clone_from(&request.0);
        }
        let send = || async {
            let mut client =
                AdmissionClient::new(self.transport()).max_decoding_message_size(REPLY_BYTES_MAX);
            client.submit(message.clone()).await
        };
        let reply = self.call_with_retry(send).await?;
        Ok((reply.outcomes.into_iter().map(outcome).collect::<Result<_, _>>()?, reply.group))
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
        let AnnotationChange { add, remove, note } = change;
        let message = v1::ChangeAnnotationRequest { job: id.0, add, remove, note };
        let send = || async {
            let mut client =
                AnnotationsClient::new(self.transport()).max_decoding_message_size(REPLY_BYTES_MAX);
            client.change(message.clone()).await
        };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }
}
