//! Comparison of jobs.

use serde::de::DeserializeOwned;

use super::{Client, ClientError};
use crate::routes;
use crate::routes::messages::CompareRequest;

impl Client {
    /// Compares jobs and the trials of sweeps. `T` is `Comparison` of `fleetune-scheduler`, or any
    /// other type that reads its JSON.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn compare<T: DeserializeOwned>(
        &self,
        request: &CompareRequest,
    ) -> Result<T, ClientError> {
        self.ask_as(routes::COMPARE_JOBS, request).await
    }
}
