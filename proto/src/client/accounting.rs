//! Requests about limits and usage.

use fleetune_shared::{LimitsChange, LimitsView, Role, UsageFilter, UsageReport};

use super::{Client, ClientError};
use crate::routes;

impl Client {
    /// Returns the limits that this client's user may see.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn limits(&self) -> Result<LimitsView, ClientError> {
        self.ask(routes::GET_LIMITS, &()).await
    }

    /// Changes limits, and returns all of them.
    ///
    /// # Errors
    /// [`ErrorCode::Denied`](super::ErrorCode::Denied) unless the user is an admin, and any other [`ClientError`].
    pub async fn change_limits(&self, change: LimitsChange) -> Result<LimitsView, ClientError> {
        self.ask(routes::CHANGE_LIMITS, &change).await
    }

    /// Returns the time on GPUs: of all users for an admin, and else of this client's user.
    ///
    /// # Errors
    /// [`ErrorCode::Denied`](super::ErrorCode::Denied) for the usage of another user, and any other [`ClientError`].
    pub async fn usage(&self, filter: UsageFilter) -> Result<UsageReport, ClientError> {
        self.ask(routes::GET_USAGE, &filter).await
    }

    /// Returns the name and role of this client's user; `None` if the coordinator identifies no
    /// users.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn identity(&self) -> Result<Option<(String, Role)>, ClientError> {
        let (name, role) = self.who_am_i().await?;
        Ok((!name.is_empty()).then_some((name, role)))
    }
}
