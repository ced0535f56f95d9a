//! Requests that change or repair a sweep.

use fleetune_shared::JobId;
use fleetune_shared::internal::{AdjustmentReply, AdjustmentRequest, SweepAdjustment};

use super::transport::RETRIED;
use super::{Client, ClientError, ErrorCode};
use crate::convert::json::{from_json, to_json};
use crate::v1::sweep_control_client::SweepControlClient;

/// Sets the priority or the concurrency of a sweep, or repeats its lost trials.
///
/// # Errors
/// [`ErrorCode::Refused`] also if the coordinator is of an earlier release.
pub async fn adjust_sweep(
    client: &Client,
    sweep: &str,
    adjustment: SweepAdjustment,
) -> Result<AdjustmentReply, ClientError> {
    let message = to_json(&AdjustmentRequest { sweep: sweep.to_owned(), adjustment });
    let send =
        || async { SweepControlClient::new(client.transport()).adjust(message.clone()).await };
    let Some(reply) = client.call_if_known(send).await? else {
        let why = "the coordinator is of an earlier release, which cannot change a sweep so";
        return Err(ClientError::new(ErrorCode::Refused, why).with_hint("upgrade the coordinator"));
    };
    Ok(from_json(&reply)?)
}

/// Awaits a submission whose jobs retry the `earlier` ones, in their order. The coordinator decides
/// which of them fill trials.
pub async fn as_retries<T>(earlier: &[JobId], submission: impl Future<Output = T>) -> T {
    let numbers: Vec<String> = earlier.iter().map(JobId::to_string).collect();
    RETRIED.scope(numbers.join(","), submission).await
}
