//! Certificates of agents, and the changes of access that `logins` and `cluster` request.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use fleetune_proto::allocation::allocation_of;
use fleetune_proto::routes::messages::TokenReply;
use fleetune_proto::tls::{AGENT_CERTIFICATE, TokenKind, hash_secret};
use fleetune_proto::v1::{self, access_server};
use fleetune_scheduler::state::agents::temporary::TemporaryChange;
use fleetune_scheduler::state::transitions::siblings::key_of_siblings;
use fleetune_scheduler::state::{AccessChange, Admission, Command, SecretHash};
use fleetune_shared::AgentName;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::local_admin::begin_logins;
use crate::requests::{Caller, Proof, admission_id, once};

/// Longest time for which a join token can be valid.
pub const JOIN_WITHIN_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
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

    pub(super) async fn change_once(
        &self,
        caller: &Caller,
        change: AccessChange,
    ) -> Result<(), Error> {
        let now_ms = self.coordinator.clock.now_ms();
        once::propose(&self.coordinator, caller, Command::Access { change, now_ms }).await
    }

    pub(super) async fn create_token(
        &self,
        caller: &Caller,
        kind: TokenKind,
        valid: Duration,
        change: impl FnOnce([u8; 32]) -> AccessChange,
    ) -> Result<TokenReply, Error> {
        begin_logins(&self.coordinator).await?;
        let token = once::token(&self.coordinator.security, caller, kind);
        self.change_once(caller, change(hash_secret(&token.secret))).await?;
        Ok(TokenReply { token: token.to_string(), valid_ms: valid.as_millis() as u64 })
    }

    /// Admits an agent in place of a temporary one, with a use of its token, or as a sibling.
    async fn admit(
        &self,
        agent: &AgentName,
        key_hash: SecretHash,
        admission: Admission,
        is_temporary: bool,
    ) -> Result<(), Error> {
        let coordinator = &self.coordinator;
        if (is_temporary && coordinator.admit_temporary(agent, key_hash, admission).await?)
            || coordinator.replace_temporary(agent, key_hash, Some(admission)).await?
        {
            return Ok(());
        }
        let change = AccessChange::Admit { agent: agent.clone(), key_hash, admission };
        let admit = Command::Access { change, now_ms: coordinator.clock.now_ms() };
        // A stranger's request must not reach the log.
        coordinator.try_out(admit.clone())?;
        let expect = TemporaryChange::Expect { agent: agent.clone() };
        let entry = coordinator
            .entry(admit.followed_by(is_temporary.then_some(Command::Temporary(expect))));
        coordinator.propose_entry(&entry).await.map(drop)
    }

    /// Revokes an agent with its siblings and the join tokens that they know, and returns their jobs
    /// to the queue.
    pub(super) async fn revoke_agent(
        &self,
        caller: &Caller,
        agent: AgentName,
    ) -> Result<(), Error> {
        if once::receipt(&self.coordinator, caller).is_none() {
            let key_hash = self.coordinator.state(|state| key_of_siblings(state, &agent));
            // First, so that the machine cannot join again in between.
            self.coordinator
                .change_access(AccessChange::ExpireJoinTokens { agent: agent.clone() })
                .await?;
            // Before the agent, so that a repeated request finds the rest.
            self.revoke_names(key_hash, Some(&agent)).await?;
            self.change_once(caller, AccessChange::RevokeAgent { agent: agent.clone() }).await?;
            // A sibling may have joined meanwhile.
            self.revoke_names(key_hash, None).await?;
        } else if self.coordinator.state(|state| state.access().key_of(&agent).is_some()) {
            // It was admitted again after the first attempt.
            return Ok(());
        }
        self.disconnect(agent).await
    }

    /// Revokes the names of a key, if there is one, until only `kept` is left.
    async fn revoke_names(
        &self,
        key_hash: Option<SecretHash>,
        kept: Option<&AgentName>,
    ) -> Result<(), Error> {
        let coordinator = &self.coordinator;
        let Some(key_hash) = key_hash else { return Ok(()) };
        while let Some(agent) = coordinator.state(|state| {
            let access = state.access();
            let is_due =
                |it: &&AgentName| Some(*it) != kept && access.key_of(it) == Some(&key_hash);
            access.agents().find(is_due).cloned()
        }) {
            coordinator
                .change_access(AccessChange::ExpireJoinTokens { agent: agent.clone() })
                .await?;
            coordinator.change_access(AccessChange::RevokeAgent { agent: agent.clone() }).await?;
            tracing::info!(%agent, "is revoked together with another agent of its key");
            self.disconnect(agent).await?;
        }
        Ok(())
    }

    /// Ends an agent's session, and returns its jobs to the queue.
    async fn disconnect(&self, agent: AgentName) -> Result<(), Error> {
        self.coordinator.sessions.end(&agent);
        if self.coordinator.state(|state| state.agent(&agent).is_some_and(|it| it.present)) {
            let now_ms = self.coordinator.clock.now_ms();
            self.coordinator.propose(&Command::AgentLost { agent, now_ms }).await?;
        }
        Ok(())
    }
}

/// Returns the time for which a join token is valid. `asked_ms` is 0 for the default.
pub(super) fn validity(asked_ms: u64) -> Duration {
    match asked_ms {
        0 => JOIN_WITHIN,
        _ => Duration::from_millis(asked_ms).min(JOIN_WITHIN_MAX),
    }
}

pub(super) fn agent_name(name: String) -> Result<AgentName, Error> {
    AgentName::try_from(name).map_err(|error| Error::Invalid(error.to_string()))
}

service!(access_server::Access for Access {
    enroll(v1::EnrollRequest) -> v1::EnrollReply;
    check_agent(v1::CheckAgentRequest) -> v1::CheckAgentReply;
    ping(v1::PingRequest) -> v1::PingReply;
});

impl Access {
    async fn enroll(&self, call: Call<v1::EnrollRequest>) -> Reply<v1::EnrollReply> {
        let v1::EnrollRequest { agent, key, token, public_key, token_hash: named_token } =
            call.request;
        let agent = agent_name(agent)?;
        call.caller.set_sender(format!("agent {agent}"), (!token.is_empty()).then_some("join"));
        call.caller.set_subject(&agent);
        if key.len() < 32 || public_key.len() != PUBLIC_KEY_BYTES {
            return Err(Error::Invalid("the agent's key is invalid".into()));
        }
        let key_hash = hash_secret(&key);
        if !token.is_empty() {
            let token_hash = hash_secret(&token);
            let renews_with_token = !named_token.is_empty();
            let admission = Admission { token_hash, renews_with_token };
            let is_temporary = allocation_of(&call.metadata).map_err(Error::Invalid)?.is_some();
            Box::pin(self.admit(&agent, key_hash, admission, is_temporary)).await?;
        }
        let admission = self.coordinator.state(|state| {
            let access = state.access();
            let is_named = |it: &Admission| !it.renews_with_token || named_token == it.token_hash;
            let is_admitted = access.key_of(&agent) == Some(&key_hash)
                && access.admission_of(&agent).is_none_or(is_named);
            is_admitted.then(|| admission_id(access, &agent)).ok_or_else(|| Error::revoked(&agent))
        })?;
        let authority = &self.coordinator.security.authority;
        let now = SystemTime::now();
        let chain = authority.certify_admission(&agent, admission.as_deref(), &public_key, now);
        let chain = chain.map_err(|error| Error::Internal(error.to_string()))?;
        Ok(v1::EnrollReply { chain, valid_ms: AGENT_CERTIFICATE.as_millis() as u64 })
    }

    async fn check_agent(&self, call: Call<v1::CheckAgentRequest>) -> Reply<v1::CheckAgentReply> {
        let v1::CheckAgentRequest { agent, admission } = call.request;
        let proof = Proof::Certificate { agent: agent_name(agent)?, admission };
        let admitted = self.coordinator.state(|state| proof.identify(state).is_ok());
        Ok(v1::CheckAgentReply { admitted })
    }

    async fn ping(&self, _: Call<v1::PingRequest>) -> Reply<v1::PingReply> {
        let members = self.coordinator.node.status().members.iter().count() as u32;
        let recovered_from = self.coordinator.state(|state| state.recovered_from().to_vec());
        Ok(v1::PingReply { cluster: self.coordinator.cluster.clone(), recovered_from, members })
    }
}
