//! Requests about users, agents and tokens.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use fleetune_proto::tls::{AGENT_CERTIFICATE, Token, TokenKind, hash_secret};
use fleetune_proto::v1::{self, access_server, revoke_request::Who};
use fleetune_scheduler::state::{AccessChange, Command};
use fleetune_shared::{AgentName, Role, UserName};
use tonic::{Request, Response, Status};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::Caller;
use crate::security::Security;

/// Longest time for which a join token can be valid.
const JOIN_WITHIN_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// Time within which an agent must join with its token, by default.
const JOIN_WITHIN: Duration = Duration::from_secs(15 * 60);
/// Length of the uncompressed point of a P-256 key.
const PUBLIC_KEY_BYTES: usize = 65;

pub(super) struct Access {
    coordinator: Arc<Coordinator>,
}

impl Access {
    pub(super) fn new(coordinator: Arc<Coordinator>) -> Self {
        Self { coordinator }
    }

    fn security(&self) -> Result<&Security, Error> {
        self.coordinator.security.as_ref().ok_or_else(|| {
            Error::Invalid(
                "this coordinator accepts connections from its own machine only and needs no \
                 tokens; to admit other machines, start it with --listen 0.0.0.0:7070"
                    .into(),
            )
        })
    }

    async fn change(&self, change: AccessChange) -> Result<(), Error> {
        let now_ms = self.coordinator.clock.now_ms();
        self.coordinator.propose(&Command::Access { change, now_ms }).await.map(drop)
    }

    /// Identifies an admin.
    fn admin<T>(&self, request: &Request<T>, action: &str) -> Result<Caller, Error> {
        self.security()?;
        let caller = Caller::of(&self.coordinator, request)?;
        caller.require(Role::Admin, action)?;
        Ok(caller)
    }

    async fn enroll_agent(&self, request: v1::EnrollRequest) -> Result<v1::EnrollReply, Error> {
        let security = self.security()?;
        let v1::EnrollRequest { agent, key, token, public_key } = request;
        let agent = AgentName::try_from(agent).map_err(|e| Error::Invalid(e.to_string()))?;
        if key.len() < 32 || public_key.len() != PUBLIC_KEY_BYTES {
            return Err(Error::Invalid("the agent's key is invalid".into()));
        }
        let key_hash = hash_secret(&key);
        if token.is_empty() {
            let is_known = |known: &[u8; 32]| *known == key_hash;
            let admitted =
                self.coordinator.state(|state| state.access().key_of(&agent).is_some_and(is_known));
            if !admitted {
                return Err(Error::revoked(&agent));
            }
        } else {
            let token_hash = hash_secret(&token);
            let change = AccessChange::Enroll { agent: agent.clone(), key_hash, token_hash };
            self.change(change).await?;
        }
        let chain = security.authority.certify(&agent, &public_key, SystemTime::now());
        let chain = chain.map_err(|error| Error::Internal(error.to_string()))?;
        Ok(v1::EnrollReply { chain, valid_ms: AGENT_CERTIFICATE.as_millis() as u64 })
    }

    async fn create_token(
        &self,
        kind: TokenKind,
        valid: Duration,
        change: impl FnOnce([u8; 32]) -> AccessChange,
    ) -> Result<v1::TokenReply, Error> {
        let token = Token::new(kind, self.security()?.authority.fingerprint());
        self.change(change(hash_secret(&token.secret))).await?;
        Ok(v1::TokenReply { token: token.to_string(), valid_ms: valid.as_millis() as u64 })
    }

    async fn revoke_identity(&self, who: Who) -> Result<v1::RevokeReply, Error> {
        match who {
            Who::User(name) => {
                self.change(AccessChange::RevokeUser { name: user_name(name)? }).await?;
            }
            Who::Agent(name) => {
                let agent = AgentName::try_from(name).map_err(|e| Error::Invalid(e.to_string()))?;
                self.change(AccessChange::RevokeAgent { agent: agent.clone() }).await?;
                self.coordinator.sessions.end(&agent);
            }
        }
        Ok(v1::RevokeReply {})
    }
}

pub(super) fn user_name(name: String) -> Result<UserName, Error> {
    UserName::try_from(name).map_err(|error| Error::Invalid(error.to_string()))
}

/// Runs a change and writes it to the audit log.
pub(super) async fn audited<T>(
    coordinator: &Coordinator,
    caller: &Caller,
    action: &'static str,
    subject: &str,
    change: impl Future<Output = Result<T, Error>>,
) -> Result<Response<T>, Status> {
    let outcome = change.await;
    coordinator.audit(&caller.to_string(), action, subject, outcome.as_ref().err());
    Ok(Response::new(outcome?))
}

#[tonic::async_trait]
impl access_server::Access for Access {
    async fn enroll(
        &self,
        request: Request<v1::EnrollRequest>,
    ) -> Result<Response<v1::EnrollReply>, Status> {
        let request = request.into_inner();
        let action = if request.token.is_empty() { "renew certificate" } else { "join" };
        let agent = request.agent.clone();
        let outcome = self.enroll_agent(request).await;
        if action == "join" || outcome.is_err() {
            let who = format!("agent {agent}");
            self.coordinator.audit(&who, action, &agent, outcome.as_ref().err());
        }
        Ok(Response::new(outcome?))
    }

    async fn who_am_i(
        &self,
        request: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::User>, Status> {
        let (name, role) = match Caller::of(&self.coordinator, &request)? {
            Caller::User { name, role } => (name.into(), role),
            Caller::Local => (String::new(), Role::Admin),
            Caller::Agent(_) => {
                return Err(
                    Error::Denied("this request requires a user, not an agent".into()).into()
                );
            }
        };
        Ok(Response::new(v1::User { name, role: v1::Role::from(role).into() }))
    }

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<Response<v1::TokenReply>, Status> {
        let caller = self.admin(&request, "create tokens")?;
        let valid = match request.get_ref().valid_ms {
            0 => JOIN_WITHIN,
            valid_ms => Duration::from_millis(valid_ms).min(JOIN_WITHIN_MAX),
        };
        let expires_ms = self.coordinator.clock.now_ms() + valid.as_millis() as u64;
        let uses = request.get_ref().uses.max(1);
        let add = |token_hash| AccessChange::AddJoinToken { token_hash, uses, expires_ms };
        let create = self.create_token(TokenKind::Agent, valid, add);
        audited(&self.coordinator, &caller, "create join token", "", create).await
    }

    async fn create_user(
        &self,
        request: Request<v1::User>,
    ) -> Result<Response<v1::TokenReply>, Status> {
        let caller = self.admin(&request, "create tokens")?;
        let v1::User { name, role } = request.into_inner();
        let role = v1::Role::try_from(role).map_err(|_| Error::Invalid("unknown role".into()))?;
        let (name, role) = (user_name(name)?, Role::try_from(role).map_err(Error::from)?);
        let subject = format!("{name} as {role}");
        let set = |token_hash| AccessChange::SetUser { name, role, token_hash };
        let create = self.create_token(TokenKind::User, Duration::ZERO, set);
        audited(&self.coordinator, &caller, "create user", &subject, create).await
    }

    async fn list_identities(
        &self,
        request: Request<v1::ListIdentitiesRequest>,
    ) -> Result<Response<v1::ListIdentitiesReply>, Status> {
        self.admin(&request, "list users")?;
        Ok(Response::new(self.coordinator.state(|state| {
            let user = |(name, role): (&UserName, Role)| v1::User {
                name: name.to_string(),
                role: v1::Role::from(role).into(),
            };
            v1::ListIdentitiesReply {
                users: state.access().users().map(user).collect(),
                agents: state.access().agents().map(ToString::to_string).collect(),
            }
        })))
    }

    async fn revoke(
        &self,
        request: Request<v1::RevokeRequest>,
    ) -> Result<Response<v1::RevokeReply>, Status> {
        let caller = self.admin(&request, "revoke access")?;
        let who = request
            .into_inner()
            .who
            .ok_or_else(|| Error::Invalid("no user or agent is named".into()))?;
        let subject = match &who {
            Who::User(name) => format!("user {name}"),
            Who::Agent(name) => format!("agent {name}"),
        };
        audited(&self.coordinator, &caller, "revoke", &subject, self.revoke_identity(who)).await
    }
}
