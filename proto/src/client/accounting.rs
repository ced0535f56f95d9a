//! Requests about limits and usage.

use fleetune_shared::{LimitsChange, LimitsView, Role, UsageFilter, UsageReport};

use super::{Client, ClientError, REPLY_BYTES_MAX, Transport};
use crate::v1::{self, accounting_client::AccountingClient};

impl Client {
    /// Returns the limits that this client's user may see.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn limits(&self) -> Result<LimitsView, ClientError> {
        let ask = || async { self.accounting().get_limits(v1::GetLimitsRequest {}).await };
        Ok(self.call_with_retry(ask).await?.try_into()?)
    }

    /// Changes limits, and returns all of them.
    ///
    /// # Errors
    /// [`ErrorCode::Denied`](super::ErrorCode::Denied) unless the user is an admin, and any other [`ClientError`].
    pub async fn change_limits(&self, change: LimitsChange) -> Result<LimitsView, ClientError> {
        let message = v1::ChangeLimitsRequest::from(change);
        let ask = || async { self.accounting().change_limits(message.clone()).await };
        Ok(self.call_with_retry(ask).await?.try_into()?)
    }

    /// Returns the time on GPUs: of all users for an admin, and else of this client's user.
    ///
    /// # Errors
    /// [`ErrorCode::Denied`](super::ErrorCode::Denied) for the usage of another user, and any other [`ClientError`].
    pub async fn usage(&self, filter: UsageFilter) -> Result<UsageReport, ClientError> {
        let message = v1::UsageRequest::from(filter);
        let ask = || async { self.accounting().get_usage(message.clone()).await };
        Ok(self.call_with_retry(ask).await?.try_into()?)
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

    fn accounting(&self) -> AccountingClient<Transport> {
        AccountingClient::new(self.transport()).max_decoding_message_size(REPLY_BYTES_MAX)
    }
}
