//! Identification of the sender of a request.
//!
//! ```text
//!   coordinator on a loopback address ─────────────▶ Local: may do everything
//!   certificate of an agent's current admission ───▶ Agent
//!   certificate of a coordinator (on loopback, a header) ──▶ Member
//!   token in a header or a cookie ─────────────────▶ User with a role
//!   neither ───────────────────────────────────────▶ Anonymous
//! ```

use std::fmt;

use fleetune_proto::members::MemberId;
use fleetune_scheduler::state::{Access, SecretHash, State};
use fleetune_shared::{AgentName, Role, UserName};

use crate::error::Error;

/// Credentials of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// None is needed, because no other machine can connect.
    Local,
    None,
    /// Hash of a token's secret.
    Token(SecretHash),
    /// Verified certificate of this fleet, with the id of the admission that it was issued for.
    Certificate {
        agent: AgentName,
        admission: Option<String>,
    },
    /// Verified id of another coordinator.
    Member(MemberId),
}

/// Sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// A program on the coordinator's machine. No other machine can connect.
    Local,
    /// A user with a token.
    User { name: UserName, role: Role },
    /// An admitted agent.
    Agent(AgentName),
    /// Another coordinator.
    Member(MemberId),
    /// A sender without a valid proof.
    Anonymous,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => f.write_str("local"),
            Self::User { name, .. } => write!(f, "user {name}"),
            Self::Agent(name) => write!(f, "agent {name}"),
            Self::Member(id) => write!(f, "coordinator {id}"),
            Self::Anonymous => f.write_str("stranger"),
        }
    }
}

impl Proof {
    /// Returns the sender. Returns an error if the proof is missing or no longer counts.
    pub(crate) fn identify(&self, state: &State) -> Result<Identity, Error> {
        let access = state.access();
        match self {
            Self::Local => Ok(Identity::Local),
            Self::Member(id) => Ok(Identity::Member(*id)),
            Self::None => Err(Error::Unauthenticated(
                "this coordinator requires a token; ask an admin for one (`fleetune token create \
                 --user NAME --role submitter`), then run `fleetune login`"
                    .into(),
            )),
            Self::Token(hash) => match access.user_of(hash) {
                Some((name, role)) => Ok(Identity::User { name: name.clone(), role }),
                None => Err(Error::Unauthenticated(
                    "the token was revoked or replaced, or is not one of this fleet; ask an admin for a \
                     new token and run `fleetune login`; for a script, `fleetune env` prints the token of \
                     your current login"
                        .into(),
                )),
            },
            Self::Certificate { agent, admission } => {
                if access.key_of(agent).is_some() && *admission == admission_id(access, agent) {
                    return Ok(Identity::Agent(agent.clone()));
                }
                Err(Error::revoked(agent))
            }
        }
    }
}

/// Returns the id that certificates of an agent's current admission contain. It reveals neither
/// key nor token. An admission of release 1ada988 has none, as its certificates have none.
pub(crate) fn admission_id(access: &Access, agent: &AgentName) -> Option<String> {
    let secrets = [*access.key_of(agent)?, access.admission_of(agent)?.token_hash].concat();
    Some(blake3::hash(&secrets).to_hex()[..32].to_owned())
}
