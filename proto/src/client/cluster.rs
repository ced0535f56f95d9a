//! Requests about the coordinators of a fleet.

use std::time::Duration;

use super::access::invalid;
use super::{Client, ClientError, Transport};
use crate::health::FleetHealth;
use crate::members::{MemberId, MembersView};
use crate::tls::Token;
use crate::v1;
use crate::v1::cluster_client::ClusterClient;

impl Client {
    fn cluster(&self) -> ClusterClient<Transport> {
        ClusterClient::new(self.transport())
    }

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
        let send = || async { self.cluster().members(v1::MembersRequest {}).await };
        Ok(self.call_with_retry(send).await?.into())
    }

    /// Removes a coordinator for good.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`](super::ErrorCode::Refused) if the others could not go on without it,
    /// and any other [`ClientError`].
    pub async fn remove_member(&self, MemberId(id): MemberId) -> Result<(), ClientError> {
        let send = || async { self.cluster().remove_member(v1::MemberRequest { id }).await };
        self.call_with_retry(send).await.map(drop)
    }

    /// Makes a voter the leader.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`](super::ErrorCode::Refused) if it is a learner or unreachable, and any
    /// other [`ClientError`].
    pub async fn transfer_leadership(&self, MemberId(id): MemberId) -> Result<(), ClientError> {
        let send = || async { self.cluster().transfer_leadership(v1::MemberRequest { id }).await };
        self.call_with_retry(send).await.map(drop)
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
        let message = v1::CreateJoinTokenRequest { uses: 1, valid_ms: valid.as_millis() as u64 };
        let send = || async { self.cluster().create_member_token(message).await };
        let reply = self.call_with_retry(send).await?;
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
        self.call_with_retry(|| async { self.cluster().join(request.clone()).await }).await
    }
}
