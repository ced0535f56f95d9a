//! Requests about users, agents and tokens.

use std::time::Duration;

use fleetune_shared::{AgentName, Role, UserName};
use tonic::Request;

use super::{Client, ClientError, ErrorCode};
use crate::allocation::set_allocation;
use crate::tls::{AgentKey, Credentials, Proof, Token, hash_secret};
use crate::v1::{self, revoke_request::Who};

/// Users and admitted agents of a fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identities {
    pub users: Vec<(UserName, Role)>,
    pub agents: Vec<AgentName>,
}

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
        let send = || async { self.access().who_am_i(v1::WhoAmIRequest {}).await };
        let reply = self.call_with_retry(send).await?;
        let role = Role::try_from(reply.role())?;
        Ok((reply.name, role))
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
        let message = v1::CreateJoinTokenRequest { valid_ms, uses };
        let call = || async { self.access().create_join_token(message).await };
        let reply = self.call_with_retry(call).await?;
        Ok((reply.token.parse().map_err(invalid)?, Duration::from_millis(reply.valid_ms)))
    }

    /// Creates a user, or gives an existing one a new role and token.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn create_user(&self, name: &UserName, role: Role) -> Result<Token, ClientError> {
        let message = v1::User { name: name.to_string(), role: v1::Role::from(role).into() };
        let send = || async { self.access().create_user(message.clone()).await };
        let reply = self.call_with_retry(send).await?;
        reply.token.parse().map_err(invalid)
    }

    /// Returns all users and admitted agents.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn identities(&self) -> Result<Identities, ClientError> {
        let call = || async { self.access().list_identities(v1::ListIdentitiesRequest {}).await };
        let reply = self.call_with_retry(call).await?;
        let user = |user: v1::User| {
            let role = Role::try_from(user.role())?;
            Ok::<_, ClientError>((UserName::try_from(user.name).map_err(invalid)?, role))
        };
        let agent = |name: String| AgentName::try_from(name).map_err(invalid);
        Ok(Identities {
            users: reply.users.into_iter().map(user).collect::<Result<_, _>>()?,
            agents: reply.agents.into_iter().map(agent).collect::<Result<_, _>>()?,
        })
    }

    /// Revokes the access of a user at once.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn revoke_user(&self, name: &UserName) -> Result<(), ClientError> {
        self.revoke(Who::User(name.to_string())).await
    }

    /// Revokes the access of an agent at once. Its jobs return to the queue.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn revoke_agent(&self, name: &AgentName) -> Result<(), ClientError> {
        self.revoke(Who::Agent(name.to_string())).await
    }

    async fn revoke(&self, who: Who) -> Result<(), ClientError> {
        let message = v1::RevokeRequest { who: Some(who) };
        let send = || async { self.access().revoke(message.clone()).await };
        self.call_with_retry(send).await.map(drop)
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
