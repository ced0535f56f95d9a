//! Identification of callers, and their permissions.
//!
//! ```text
//!   coordinator on a loopback address ─────────────▶ Local: may do everything
//!   certificate of this fleet ─────────────────────▶ Agent
//!   token in the header `authorization` ───────────▶ User with a role
//!   neither ───────────────────────────────────────▶ refused
//! ```

use std::fmt;
use std::time::Instant;

use fleetune_proto::tls::{agent_of, hash_secret};
use fleetune_scheduler::state::{Job, Refusal, State};
use fleetune_shared::{AgentName, BlobHash, JobId, Role, UserName};
use tonic::Request;

use crate::coordinator::Coordinator;
use crate::error::Error;

/// Sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A program on the coordinator's machine. No other machine can connect.
    Local,
    /// A user with a token.
    User { name: UserName, role: Role },
    /// An admitted agent.
    Agent(AgentName),
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => f.write_str("local"),
            Self::User { name, .. } => write!(f, "user {name}"),
            Self::Agent(name) => write!(f, "agent {name}"),
        }
    }
}

impl Caller {
    /// Identifies the sender of a request. Returns an error for unknown senders, and for known ones
    /// that send too many requests.
    pub(crate) fn of<T>(coordinator: &Coordinator, request: &Request<T>) -> Result<Self, Error> {
        let Some(security) = &coordinator.security else { return Ok(Self::Local) };
        let caller = match request.peer_certs().as_deref().map(Vec::as_slice) {
            Some([certificate, ..]) => {
                let agent = agent_of(certificate).ok_or_else(|| {
                    Error::Unauthenticated("the certificate names no agent".into())
                })?;
                if coordinator.state(|state| state.access().key_of(&agent).is_none()) {
                    return Err(Error::revoked(&agent));
                }
                Self::Agent(agent)
            }
            _ => {
                let header = request.metadata().get("authorization");
                let secret = header.and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
                return Self::from_token(coordinator, secret);
            }
        };
        security.count_request(&caller.to_string(), Instant::now())?;
        Ok(caller)
    }

    /// Identifies a user by the secret of a token.
    pub(crate) fn from_token(
        coordinator: &Coordinator,
        secret: Option<&str>,
    ) -> Result<Self, Error> {
        let Some(security) = &coordinator.security else { return Ok(Self::Local) };
        let secret = secret.ok_or_else(|| {
            Error::Unauthenticated(
                "this coordinator requires a token; ask an admin for one (`fleetune token create \
                 --user NAME --role submitter`), then run `fleetune login`"
                    .into(),
            )
        })?;
        let hash = hash_secret(secret);
        let caller = coordinator.state(|state| {
            let (name, role) = state.access().user_of(&hash).ok_or_else(|| {
                Error::Unauthenticated(
                    "the token was revoked or replaced; ask an admin for a new one, then run \
                     `fleetune login`"
                        .into(),
                )
            })?;
            Ok::<_, Error>(Self::User { name: name.clone(), role })
        })?;
        security.count_request(&caller.to_string(), Instant::now())?;
        Ok(caller)
    }

    /// Returns an error unless the caller has at least this role. `action` completes "cannot …".
    pub(crate) fn require(&self, role: Role, action: &str) -> Result<(), Error> {
        match self {
            Self::Local => Ok(()),
            Self::User { role: own, .. } if *own >= role => Ok(()),
            Self::User { name, role: own } => Err(Error::Denied(format!(
                "`{name}` has the role {own} and cannot {action}; that requires the role {role}"
            ))),
            Self::Agent(name) => Err(Error::Denied(format!("agent `{name}` cannot {action}"))),
        }
    }

    /// Whether the caller controls all jobs.
    pub(crate) fn is_admin(&self) -> bool {
        self.require(Role::Admin, "").is_ok()
    }

    /// Returns the user's name, if the caller is a user.
    pub(crate) fn user(&self) -> Option<&UserName> {
        match self {
            Self::User { name, .. } => Some(name),
            Self::Local | Self::Agent(_) => None,
        }
    }

    /// Whether the caller may read a job with its log and files.
    pub(crate) fn can_read(&self, job: &Job) -> bool {
        let reads = |name: &UserName| name.as_str() == job.spec.user || job.readers.contains(name);
        self.is_admin() || self.user().is_some_and(reads)
    }

    /// Returns an error unless the job exists and the caller may read it.
    pub(crate) fn require_read(&self, state: &State, id: JobId, action: &str) -> Result<(), Error> {
        match state.job(id) {
            Some(job) if self.can_read(job) => Ok(()),
            _ => self.require_job(state, id, action),
        }
    }

    /// Returns an error unless the job exists and the caller may read and change it.
    pub(crate) fn require_job(&self, state: &State, id: JobId, action: &str) -> Result<(), Error> {
        let job = state.job(id).ok_or(Refusal::UnknownJob(id))?;
        self.require_own(&job.spec.user, &format!("job {id}"), action)
    }

    /// Returns an error unless the caller is the owner of something, or an admin.
    pub(crate) fn require_own(&self, owner: &str, what: &str, action: &str) -> Result<(), Error> {
        if self.is_admin() || self.user().is_some_and(|name| name.as_str() == owner) {
            return Ok(());
        }
        self.require(Role::Viewer, action)?;
        Err(Error::Denied(format!(
            "{what} belongs to `{owner}`; only `{owner}` and admins can {action}"
        )))
    }

    /// Returns an error unless the caller may download a blob: an agent those of its attempts, a
    /// user those of the jobs that the user may read.
    pub(crate) fn require_blob(&self, state: &State, blob: BlobHash) -> Result<(), Error> {
        let has = |job: &Job| job.files().any(|file| file.blob == blob);
        let allowed = match self {
            _ if self.is_admin() => true,
            Self::Agent(agent) => state.jobs_on(agent).any(has),
            _ => state.jobs().rev().any(|job| self.can_read(job) && has(job)),
        };
        if allowed {
            return Ok(());
        }
        Err(Error::Denied(format!("blob {} belongs to no job of {self}", blob.short())))
    }

    /// Returns an error unless the caller may upload files.
    pub(crate) fn require_upload(&self) -> Result<(), Error> {
        match self {
            Self::Agent(_) => Ok(()),
            _ => self.require(Role::Submitter, "upload files"),
        }
    }

    /// Returns an error unless the caller is the agent with this name.
    pub(crate) fn require_agent(&self, name: &AgentName) -> Result<(), Error> {
        match self {
            Self::Local => Ok(()),
            Self::Agent(own) if own == name => Ok(()),
            _ => Err(Error::Denied(format!(
                "{self} cannot connect as agent `{name}`; ask an admin for a join token (`fleetune \
                 token create --agent`)"
            ))),
        }
    }
}
