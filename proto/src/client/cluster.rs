//! Requests about the coordinators of a fleet.

use std::time::Duration;

use super::access::invalid;
use super::{Client, ClientError};
use crate::health::FleetHealth;
use crate::members::{MemberId, MembersView};
use crate::routes;
use crate::routes::messages::{MemberTokenRequest, MembersReply};
use crate::tls::Token;
use crate::v1;
use crate::v1::cluster_client::ClusterClient;

impl Client {
    /// Returns the coordinators. Without a leader, returns the view of the one that answers.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn members(&self) -> Result<MembersView, ClientError> {
        Ok(self.health().await?.view)
    }

    /// Returns the same with the problems of each coordinator.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn health(&self) -> Result<FleetHealth, ClientError> {
        let MembersReply { fleet, clock_ms } = self.ask(routes::LIST_MEMBERS, &()).await?;
        Ok(FleetHealth { clock_ms, ..fleet })
    }

    /// Removes a coordinator for good.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`](super::ErrorCode::Refused) if the others could not go on without it,
    /// and any other [`ClientError`].
    pub async fn remove_member(&self, member: MemberId) -> Result<(), ClientError> {
        self.ask(routes::REMOVE_MEMBER, &member).await
    }

    /// Makes a voter the leader.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`](super::ErrorCode::Refused) if it is a learner or unreachable, and any
    /// other [`ClientError`].
    pub async fn transfer_leadership(&self, member: MemberId) -> Result<(), ClientError> {
        self.ask(routes::TRANSFER_LEADERSHIP, &member).await
    }

    /// Creates a token with which one coordinator can join within `valid`. Also returns the time
    /// that the coordinator has granted.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn create_member_token(
        &self,
        valid: Duration,
    ) -> Result<(Token, Duration), ClientError> {
        let request = MemberTokenRequest { valid_ms: valid.as_millis() as u64 };
        let reply = self.ask(routes::CREATE_MEMBER_TOKEN, &request).await?;
        Ok((reply.token.parse().map_err(invalid)?, Duration::from_millis(reply.valid_ms)))
    }

    /// Adds a coordinator as a learner. A starting coordinator calls this for itself.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn join_cluster(
        &self,
        request: &v1::JoinClusterRequest,
    ) -> Result<v1::JoinClusterReply, ClientError> {
        let send = || async { ClusterClient::new(self.transport()).join(request.clone()).await };
        self.call_with_retry(send).await
    }
}
