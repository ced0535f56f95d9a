//! Comparison of jobs.

use serde::de::DeserializeOwned;
use tonic::{Code, Response};

use super::{Client, ClientError, ErrorCode};
use crate::v1;

impl Client {
    /// Compares jobs and the trials of sweeps. `T` is `Comparison` of `fleetune-scheduler`, or any
    /// other type that reads its JSON.
    ///
    /// # Errors
    /// Any [`ClientError`]. It is [`ErrorCode::Refused`] if the coordinator is of an earlier release.
    pub async fn compare<T: DeserializeOwned>(
        &self,
        request: &v1::CompareRequest,
    ) -> Result<T, ClientError> {
        let send = || async {
            match self.fleet().compare(request.clone()).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                reply => reply.map(|reply| reply.map(Some)),
            }
        };
        let reply = self.call_with_retry(send).await?.ok_or_else(|| {
            ClientError::new(ErrorCode::Refused, "the coordinator is too old to compare jobs")
                .with_hint("upgrade the coordinator")
        })?;
        serde_json::from_str(&reply.comparison_json).map_err(|error| {
            ClientError::new(ErrorCode::Internal, format!("the coordinator's comparison: {error}"))
                .with_hint("is the coordinator of the same version?")
        })
    }
}
