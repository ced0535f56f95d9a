//! Requests for pipelines with stages that test every trial of a sweep.

use fleetune_shared::DryRun;
use fleetune_shared::trial_tests::{PipelineReply, PipelineRequest};

use super::{Client, ClientError, REPLY_BYTES_MAX};
use crate::convert::json::{from_json, to_json};
use crate::v1::pipelines_client::PipelinesClient;

/// Runs all checks of a pipeline without submitting it.
///
/// # Errors
/// The errors of the real submission.
pub async fn check_pipeline(
    client: &Client,
    request: &PipelineRequest,
) -> Result<DryRun, ClientError> {
    let message = to_json(request);
    let send = || async {
        let pipelines = PipelinesClient::new(client.transport());
        pipelines.max_decoding_message_size(REPLY_BYTES_MAX).check(message.clone()).await
    };
    Ok(from_json(&client.call_with_retry(send).await?)?)
}

/// Submits a pipeline.
///
/// # Errors
/// Any [`ClientError`].
pub async fn submit_pipeline(
    client: &Client,
    request: &PipelineRequest,
) -> Result<PipelineReply, ClientError> {
    let message = to_json(request);
    let send = || async { PipelinesClient::new(client.transport()).submit(message.clone()).await };
    Ok(from_json(&client.call_with_retry(send).await?)?)
}
