//! Identification of the sender of a request.
//!
//! ```text
//!   the coordinator's account or root, on loopback ─▶ Local: may do everything
//!   certificate of an agent's current admission ───▶ Agent
//!   certificate of a coordinator (on loopback, a header) ──▶ Member
//!   token in a header or a cookie ─────────────────▶ User with a role
//!   neither ───────────────────────────────────────▶ Anonymous
//! ```

use std::fmt;

use fleetune_loopback::can_tell_accounts;
use fleetune_proto::members::MemberId;
use fleetune_scheduler::state::{Access, SecretHash, State};
use fleetune_shared::{AgentName, Role, UserName};

use crate::error::Error;

/// Credentials of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// The system names the coordinator's account or root as the owner of the connection.
    Local,
    None,
    /// None, in a request without TLS.
    NoneOnLoopback,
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
    /// A program of the coordinator's own account or of root, on loopback.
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
            Self::NoneOnLoopback => Err(Error::Unauthenticated(token_demand(can_tell_accounts()))),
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

/// Returns the refusal of a request on loopback that has no token.
fn token_demand(can_tell_accounts: bool) -> String {
    let why = match can_tell_accounts {
        true => "this coordinator serves only the account that started it, and only as localhost",
        false => {
            "this system cannot tell which account has connected; for the account that started this \
             coordinator, `fleetune env` prints a token"
        }
    };
    format!(
        "{why}; other accounts and proxies need a token: ask its owner to run `fleetune token create \
         --user NAME`, and run the line that it prints"
    )
}

/// Returns the id that certificates of an agent's current admission contain. It reveals neither
/// key nor token. An admission of release 1ada988 has none, as its certificates have none.
pub(crate) fn admission_id(access: &Access, agent: &AgentName) -> Option<String> {
    let secrets = [*access.key_of(agent)?, access.admission_of(agent)?.token_hash].concat();
    Some(blake3::hash(&secrets).to_hex()[..32].to_owned())
}
