//! Requests that change or repair a sweep.

use fleetune_shared::sweep_control::{AdjustmentReply, AdjustmentRequest, SweepAdjustment};
use fleetune_shared::{JobId, SweepSpec};

use super::transport::RETRIED;
use super::{Client, ClientError};
use crate::routes;

/// Returns the stored recipe and inputs of a sweep that the caller may change.
///
/// # Errors
/// Any [`ClientError`].
pub async fn sweep_spec(client: &Client, sweep: &str) -> Result<SweepSpec, ClientError> {
    client.ask(routes::GET_SWEEP_SPEC, &sweep.to_owned()).await
}

/// Sets the priority or the concurrency of a sweep, or repeats its lost trials.
///
/// # Errors
/// Any [`ClientError`].
pub async fn adjust_sweep(
    client: &Client,
    sweep: &str,
    adjustment: SweepAdjustment,
) -> Result<AdjustmentReply, ClientError> {
    client
        .ask(routes::ADJUST_SWEEP, &AdjustmentRequest { sweep: sweep.to_owned(), adjustment })
        .await
}

/// Awaits a submission whose jobs retry the `earlier` ones, in their order. The coordinator decides
/// which of them fill trials.
pub async fn as_retries<T>(earlier: &[JobId], submission: impl Future<Output = T>) -> T {
    let numbers: Vec<String> = earlier.iter().map(JobId::to_string).collect();
    RETRIED.scope(numbers.join(","), submission).await
}
