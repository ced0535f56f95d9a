//! Requests about limits and usage.

use fleetune_shared::{LimitsChange, LimitsView, Role, UsageFilter, UsageReport};

use super::{Client, ClientError, ErrorCode, REPLY_BYTES_MAX, Transport};
use crate::v1::{self, accounting_client::AccountingClient};

impl Client {
    /// Returns the limits that this client's user may see; `None` for a coordinator of a release,
    /// which has none.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn limits(&self) -> Result<Option<LimitsView>, ClientError> {
        let ask = || async { self.accounting().get_limits(v1::GetLimitsRequest {}).await };
        Ok(self.call_if_known(ask).await?.map(TryInto::try_into).transpose()?)
    }

    /// Changes limits, and returns all of them.
    ///
    /// # Errors
    /// [`ErrorCode::Denied`] unless the user is an admin, and any other [`ClientError`].
    pub async fn change_limits(&self, change: LimitsChange) -> Result<LimitsView, ClientError> {
        let message = v1::ChangeLimitsRequest::from(change);
        let ask = || async { self.accounting().change_limits(message.clone()).await };
        Ok(self.call_if_known(ask).await?.ok_or_else(|| self.lacks("limits"))?.try_into()?)
    }

    /// Returns the time on GPUs: of all users for an admin, and else of this client's user.
    ///
    /// # Errors
    /// [`ErrorCode::Denied`] for the usage of another user, and any other [`ClientError`].
    pub async fn usage(&self, filter: UsageFilter) -> Result<UsageReport, ClientError> {
        let message = v1::UsageRequest::from(filter);
        let ask = || async { self.accounting().get_usage(message.clone()).await };
        let report = self.call_if_known(ask).await?;
        Ok(report.ok_or_else(|| self.lacks("reports of usage"))?.try_into()?)
    }

    /// Returns the name and role of this client's user; `None` if the coordinator identifies no
    /// users. Unlike [`Self::who_am_i`], it works with release 7ebb097.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn identity(&self) -> Result<Option<(String, Role)>, ClientError> {
        let ask = || async { self.access().who_am_i(v1::WhoAmIRequest {}).await };
        let Some(user) = self.call_if_known(ask).await? else {
            // Any other gRPC server lacks the request too.
            return self.history().await.map(|_| None);
        };
        let role = Role::try_from(user.role())?;
        Ok((!user.name.is_empty()).then_some((user.name, role)))
    }

    fn accounting(&self) -> AccountingClient<Transport> {
        AccountingClient::new(self.transport()).max_decoding_message_size(REPLY_BYTES_MAX)
    }

    pub(super) fn lacks(&self, feature: &str) -> ClientError {
        let message = format!("the coordinator at {} is too old for {feature}", self.address());
        ClientError::new(ErrorCode::Refused, message).with_hint("upgrade the coordinator")
    }
}
