//! Dry runs of submissions.

use fleetune_shared::{AnnotatedSubmission, DryRun};

use super::{Client, ClientError};
use crate::routes;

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
        let submission: AnnotatedSubmission = submission.into();
        self.ask(routes::CHECK_WORK, &submission).await
    }
}
