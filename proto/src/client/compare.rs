//! Comparison of jobs.

use serde::de::DeserializeOwned;

use super::{Client, ClientError, ErrorCode};
use crate::v1;

impl Client {
    /// Compares jobs and the trials of sweeps. `T` is `Comparison` of `fleetune-scheduler`, or any
    /// other type that reads its JSON.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn compare<T: DeserializeOwned>(
        &self,
        request: &v1::CompareRequest,
    ) -> Result<T, ClientError> {
        let send = || async { self.fleet().compare(request.clone()).await };
        let reply = self.call_with_retry(send).await?;
        serde_json::from_str(&reply.comparison_json).map_err(|error| {
            ClientError::new(ErrorCode::Internal, format!("the coordinator's comparison: {error}"))
                .with_hint("is the coordinator of the same version?")
        })
    }
}
