//! Requests for pipelines with stages that test every trial of a sweep.

use fleetune_shared::DryRun;
use fleetune_shared::trial_tests::{PipelineReply, PipelineRequest};

use super::{Client, ClientError};
use crate::routes;

/// Runs all checks of a pipeline without submitting it.
///
/// # Errors
/// The errors of the real submission.
pub async fn check_pipeline(
    client: &Client,
    request: &PipelineRequest,
) -> Result<DryRun, ClientError> {
    client.ask(routes::CHECK_PIPELINE, request).await
}

/// Submits a pipeline.
///
/// # Errors
/// Any [`ClientError`].
pub async fn submit_pipeline(
    client: &Client,
    request: &PipelineRequest,
) -> Result<PipelineReply, ClientError> {
    client.ask(routes::SUBMIT_PIPELINE, request).await
}
