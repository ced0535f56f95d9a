//! Requests about users, agents and tokens.

use std::time::Duration;

use fleetune_shared::{AgentName, Role, UserName};
use tonic::Request;

use super::{Client, ClientError, ErrorCode};
use crate::allocation::set_allocation;
pub use crate::routes::messages::Identities;
use crate::routes::messages::{JoinTokenRequest, NewUser, Revocation};
use crate::tls::{AgentKey, Credentials, Proof, Token, hash_secret};
use crate::{routes, v1};

/// Certificate of an agent, with its private key.
#[derive(Clone)]
pub struct AgentCertificate {
    /// Certificate chain as PEM.
    pub chain: String,
    /// Private key as PEM.
    pub key: String,
    pub valid: Duration,
}

/// Hides the private key.
impl std::fmt::Debug for AgentCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AgentCertificate").field("valid", &self.valid).finish_non_exhaustive()
    }
}

pub(super) fn invalid(error: impl ToString) -> ClientError {
    ClientError::new(
        ErrorCode::Internal,
        format!("the coordinator's answer: {}", error.to_string()),
    )
}

/// Joins a fleet as [`Client::enroll_with_token_hash`] does. A temporary agent has an `allocation`.
///
/// # Errors
/// As [`Client::enroll`].
pub async fn enroll_in(
    allocation: Option<u64>,
    client: &Client,
    agent: &AgentName,
    agent_key: &str,
    join_secret: &str,
) -> Result<AgentCertificate, ClientError> {
    let token_hash = hash_secret(join_secret);
    client.request_certificate(agent, agent_key, join_secret, &token_hash, allocation).await
}

impl Client {
    /// Requests a certificate for an agent: with the secret of a join token, or without one for an
    /// admitted agent. `agent_key` proves later that the agent is the owner of its name.
    ///
    /// # Errors
    /// [`ErrorCode::Denied`] or [`ErrorCode::Refused`] if the agent is not admitted, and any other
    /// [`ClientError`].
    pub async fn enroll(
        &self,
        agent: &AgentName,
        agent_key: &str,
        join_secret: Option<&str>,
    ) -> Result<AgentCertificate, ClientError> {
        self.request_certificate(agent, agent_key, join_secret.unwrap_or_default(), &[], None).await
    }

    /// Requests a certificate as [`Self::enroll`] does, and names the admission by the hash of its
    /// join token. After a join in this way, the key alone renews no certificate.
    ///
    /// # Errors
    /// As [`Self::enroll`].
    pub async fn enroll_with_token_hash(
        &self,
        agent: &AgentName,
        agent_key: &str,
        join_secret: Option<&str>,
        token_hash: [u8; 32],
    ) -> Result<AgentCertificate, ClientError> {
        self.request_certificate(
            agent,
            agent_key,
            join_secret.unwrap_or_default(),
            &token_hash,
            None,
        )
        .await
    }

    async fn request_certificate(
        &self,
        agent: &AgentName,
        agent_key: &str,
        join_secret: &str,
        token_hash: &[u8],
        allocation: Option<u64>,
    ) -> Result<AgentCertificate, ClientError> {
        let key = AgentKey::generate()
            .map_err(|error| ClientError::new(ErrorCode::Internal, error.to_string()))?;
        let message = v1::EnrollRequest {
            agent: agent.to_string(),
            key: agent_key.into(),
            token: join_secret.into(),
            token_hash: token_hash.to_vec(),
            public_key: key.public(),
        };
        let send = || async {
            let mut request = Request::new(message.clone());
            if let Some(allocation) = allocation {
                set_allocation(request.metadata_mut(), allocation);
            }
            self.access().enroll(request).await
        };
        let reply = self.call_with_retry(send).await?;
        let valid = Duration::from_millis(reply.valid_ms);
        Ok(AgentCertificate { chain: reply.chain, key: key.to_pem(), valid })
    }

    /// Returns whether a certificate with this name and admission counts. Sends one request without
    /// retries.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn is_admitted(
        &self,
        agent: &AgentName,
        admission: Option<String>,
    ) -> Result<bool, ClientError> {
        let message = v1::CheckAgentRequest { agent: agent.to_string(), admission };
        match self.access().check_agent(message).await {
            Ok(reply) => Ok(reply.into_inner().admitted),
            Err(status) => {
                self.note_failure(&status);
                Err(self.error_of(&status))
            }
        }
    }

    /// Returns the name and role of this client's user. The name is empty if the coordinator does
    /// not identify users.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn who_am_i(&self) -> Result<(String, Role), ClientError> {
        self.ask(routes::WHO_AM_I, &()).await
    }

    /// Creates a token with which `uses` agents can join, within 15 minutes unless `valid` is given.
    /// Returns it with the time for which it is valid.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn create_join_token(
        &self,
        uses: u32,
        valid: Option<Duration>,
    ) -> Result<(Token, Duration), ClientError> {
        let valid_ms = valid.map_or(0, |valid| valid.as_millis() as u64);
        let reply =
            self.ask(routes::CREATE_JOIN_TOKEN, &JoinTokenRequest { valid_ms, uses }).await?;
        Ok((reply.token.parse().map_err(invalid)?, Duration::from_millis(reply.valid_ms)))
    }

    /// Creates a user, or gives an existing one a new role and token.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn create_user(&self, name: &UserName, role: Role) -> Result<Token, ClientError> {
        let reply = self.ask(routes::CREATE_USER, &NewUser { name: name.clone(), role }).await?;
        reply.token.parse().map_err(invalid)
    }

    /// Returns all users and admitted agents.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn identities(&self) -> Result<Identities, ClientError> {
        self.ask(routes::LIST_IDENTITIES, &()).await
    }

    /// Revokes the access of a user at once.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn revoke_user(&self, name: &UserName) -> Result<(), ClientError> {
        self.ask(routes::REVOKE, &Revocation::User(name.clone())).await
    }

    /// Revokes the access of an agent at once. Its jobs return to the queue.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn revoke_agent(&self, name: &AgentName) -> Result<(), ClientError> {
        self.ask(routes::REVOKE, &Revocation::Agent(name.clone())).await
    }
}

impl AgentCertificate {
    /// Returns the credentials of the agent in the fleet of `credentials`.
    #[must_use]
    pub fn credentials(&self, credentials: &Credentials) -> Credentials {
        let proof = Proof::Certificate { chain: self.chain.clone(), key: self.key.clone() };
        Credentials { authority: credentials.authority, proof }
    }
}
