//! Dry runs of submissions.

use fleetune_shared::{AnnotatedSubmission, DryRun};

use super::{Client, ClientError, REPLY_BYTES_MAX};
use crate::v1::{self, admission_client::AdmissionClient};

impl Client {
    /// Runs all checks of a submission without submitting it. The inputs need not be uploaded
    /// after [`Self::without_preflight`].
    ///
    /// # Errors
    /// Those of the real submission. A refused job is no error.
    pub async fn check(
        &self,
        submission: impl Into<AnnotatedSubmission>,
    ) -> Result<DryRun, ClientError> {
        let message = v1::SubmissionRequest::from(submission.into());
        let send = || async {
            let client = AdmissionClient::new(self.transport());
            client.max_decoding_message_size(REPLY_BYTES_MAX).check(message.clone()).await
        };
        Ok(DryRun::try_from(self.call_with_retry(send).await?)?)
    }
}
