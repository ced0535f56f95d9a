//! Permissions of a caller for single jobs and files. The gate has checked the role of the route.

use std::fmt;
use std::sync::Arc;

use axum::http::request::Parts;
use fleetune_loopback::own_user;
use fleetune_proto::client::transport::RETRIED_HEADER;
use fleetune_proto::client::{REQUEST_ID_HEADER, SKIP_PREFLIGHT_HEADER};
use fleetune_scheduler::serving::reference::may_read;
use fleetune_scheduler::serving::{Reader, is_adapter_served_by};
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::{Job, Refusal, State};
use fleetune_shared::{AgentName, BlobHash, JobId, RequestId, Role, UserName};
use parking_lot::Mutex;

use super::identity::Identity;
use crate::error::Error;
use crate::local_admin::is_local_admin;
use crate::security::has_had_token;

/// Sender of one request. Clones share what the handler tells the gate.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    identity: Identity,
    notes: Arc<Mutex<Notes>>,
    /// Hash of the sender, the path and the id of a request that has one.
    request: Option<blake3::Hash>,
    wants_preflight: bool,
    /// Text of the header that names the jobs that a submission retries.
    retried: String,
    /// Whether the sender has made a change that the fleet has lost.
    pub(crate) knows_lost_change: bool,
    /// Whether the coordinator serves its own account without a token.
    pub(crate) admits_own_account: bool,
}

/// Details of a request that its handler reports to the gate.
#[derive(Clone, Debug, Default)]
pub(crate) struct Notes {
    /// Jobs, names or users that the request is about, for the audit log.
    pub(crate) subject: String,
    /// Sender of a request that contains its own proof.
    pub(crate) who: Option<String>,
    /// Name of a change that only the request's body shows.
    pub(crate) action: Option<&'static str>,
    /// Refusal that a successful reply contains.
    pub(crate) error: Option<String>,
    /// Job and file that the reply reads. It ends when they may no longer be read.
    job: Option<JobId>,
    blob: Option<BlobHash>,
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.identity.fmt(f)
    }
}

impl Reader for Caller {
    fn name(&self) -> Option<&str> {
        self.user().map(UserName::as_str)
    }

    fn may_read(&self, job: &Job) -> bool {
        self.can_read(job)
    }
}

impl Caller {
    pub(crate) fn new(identity: Identity) -> Self {
        Self {
            identity,
            notes: Arc::default(),
            request: None,
            wants_preflight: true,
            retried: String::new(),
            knows_lost_change: false,
            admits_own_account: false,
        }
    }

    /// Returns the caller with the id of its request. Ids of other callers and routes are distinct.
    pub(crate) fn with_request(&self, request: &Parts) -> Self {
        let id = request.headers.get(REQUEST_ID_HEADER).filter(|id| !id.is_empty());
        let scope = || format!("{self}\n{}\n", request.uri.path());
        let wants_preflight =
            request.headers.get(SKIP_PREFLIGHT_HEADER).is_none_or(|value| value != "true");
        let retried = request.headers.get(RETRIED_HEADER);
        let retried =
            retried.map_or_else(String::new, |it| String::from_utf8_lossy(it.as_bytes()).into());
        let request = id.map(|id| blake3::hash(&[scope().as_bytes(), id.as_bytes()].concat()));
        Self { request, wants_preflight, retried, ..self.clone() }
    }

    /// Returns the earlier job of each job of a submission; none unless it retries jobs.
    pub(crate) fn retried_jobs(&self) -> Result<Vec<JobId>, Error> {
        let job = |text: &str| {
            let invalid = |_| {
                Error::Invalid(format!(
                    "`{RETRIED_HEADER}` has `{text:.40}`, expected numbers of jobs"
                ))
            };
            text.parse::<u64>().map(JobId).map_err(invalid)
        };
        self.retried.split_terminator(',').map(job).collect()
    }

    /// Returns whether the files of the caller's jobs are to be checked. Skipping that harms only
    /// those jobs. The plan of a viewer starts no process.
    pub(crate) fn wants_preflight(&self) -> bool {
        self.wants_preflight && self.require(Role::Submitter, "submit jobs").is_ok()
    }

    /// Returns a hash that only the attempts of this request share; `None` if it has no id.
    pub(crate) fn request_hash(&self) -> Option<blake3::Hash> {
        self.request
    }

    /// Returns the first half of that hash. The other half is never stored.
    pub(crate) fn request_key(&self) -> Option<String> {
        self.request.map(|hash| hash.to_hex()[..32].to_owned())
    }

    /// Returns the id for a submission whose body has none.
    pub(crate) fn request_id(&self) -> RequestId {
        RequestId(self.request_key().unwrap_or_else(|| uuid::Uuid::new_v4().to_string()))
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn notes(&self) -> Notes {
        self.notes.lock().clone()
    }

    /// Names the subject of the request in the audit log.
    pub(crate) fn set_subject(&self, subject: impl ToString) {
        self.notes.lock().subject = subject.to_string();
    }

    /// Records in the audit log that the request, or a part of it, was refused.
    pub(crate) fn set_error(&self, error: String) {
        self.notes.lock().error = Some(error);
    }

    /// Names the sender in the audit log, and with an `action` has the request recorded as a change.
    pub(crate) fn set_sender(&self, who: String, action: Option<&'static str>) {
        let mut notes = self.notes.lock();
        (notes.who, notes.action) = (Some(who), action);
    }

    /// Returns an error unless the caller has at least this role. `action` completes "cannot …".
    pub(crate) fn require(&self, role: Role, action: &str) -> Result<(), Error> {
        match &self.identity {
            Identity::Local => Ok(()),
            Identity::User { role: own, .. } if *own >= role => Ok(()),
            Identity::User { name, role: own } => Err(Error::Denied(format!(
                "`{name}` has the role {own} and cannot {action}; that requires the role {role}"
            ))),
            Identity::Agent(name) => Err(Error::Denied(format!("agent `{name}` cannot {action}"))),
            Identity::Member(_) => Err(Error::Denied(format!("{self} cannot {action}"))),
            Identity::Anonymous => Err(Error::Denied(format!("a stranger cannot {action}"))),
        }
    }

    /// Returns a user with the role that they have now; `None` if they have no token.
    pub(crate) fn of_user(state: &State, user: &str) -> Option<Self> {
        let (name, role) = state.access().users().find(|(name, _)| name.as_str() == user)?;
        Some(Self::new(Identity::User { name: name.clone(), role }))
    }

    /// Returns the `owner` of a job or pipeline with the rights that they have now; `None` if they
    /// have none. On loopback, the coordinator's account can submit under any name. A name that has
    /// had a token has that token's rights, because the work may be its holder's.
    pub(crate) fn of_owner(state: &State, owner: &str, admits_own_account: bool) -> Option<Self> {
        if admits_own_account && !has_had_token(state, owner) {
            return Some(Self::new(Identity::Local));
        }
        Self::of_user(state, owner)
    }

    /// Returns the `owner` of a job as the caller of its judges, with the rights that they have now.
    pub(crate) fn for_owner(&self, state: &State, owner: &str) -> Result<Self, Error> {
        let Some(user) = Self::of_owner(state, owner, self.admits_own_account) else {
            return Err(Error::Denied(format!(
                "a judge is asked with the rights of the job's user, and `{owner}` has no token, \
                 or it was revoked"
            )));
        };
        user.require(Role::Submitter, "use models")?;
        Ok(user)
    }

    /// Whether the caller controls all jobs.
    pub(crate) fn is_admin(&self) -> bool {
        matches!(self.identity, Identity::Local | Identity::User { role: Role::Admin, .. })
    }

    /// Returns the user's name, if the caller is a user.
    pub(crate) fn user(&self) -> Option<&UserName> {
        match &self.identity {
            Identity::User { name, .. } => Some(name),
            Identity::Local | Identity::Agent(_) | Identity::Member(_) | Identity::Anonymous => {
                None
            }
        }
    }

    /// Returns the caller's id if it is another coordinator, and else an error.
    pub(crate) fn member(&self) -> Result<u64, Error> {
        match self.identity {
            Identity::Member(id) => Ok(id.0),
            _ => Err(Error::Denied(format!("{self} is no coordinator of this fleet"))),
        }
    }

    /// Whether the caller is this owner, or an admin.
    pub(crate) fn owns(&self, owner: &str) -> bool {
        self.is_admin() || self.user().is_some_and(|name| name.as_str() == owner)
    }

    /// Whether the caller is `owner`, and not just an admin. Work of a name that never had a token
    /// belongs to the coordinator's own account, which can read all of it in its data folder.
    pub(crate) fn is_owner(&self, state: &State, owner: &str) -> bool {
        let (has_name, has_data_folder) = match &self.identity {
            Identity::User { name, .. } => (name.as_str() == owner, is_local_admin(name.as_str())),
            Identity::Local => (own_user() == owner, true),
            Identity::Agent(_) | Identity::Member(_) | Identity::Anonymous => return false,
        };
        has_name || (has_data_folder && !has_had_token(state, owner))
    }

    /// Whether the caller may read a job with its log and files.
    pub(crate) fn can_read(&self, job: &Job) -> bool {
        match &self.identity {
            Identity::User { name, role } => may_read(name, *role, job),
            other => *other == Identity::Local,
        }
    }

    /// Returns an error unless the job exists and the caller may read it.
    pub(crate) fn require_read(&self, state: &State, id: JobId, action: &str) -> Result<(), Error> {
        self.set_subject(id);
        self.notes.lock().job = Some(id);
        match state.job(id) {
            Some(job) if self.can_read(job) && state.whole_job(id) == id => Ok(()),
            _ => self.require_job(state, id, action),
        }
    }

    /// Returns an error unless the job exists and the caller may read and change it.
    pub(crate) fn require_job(&self, state: &State, id: JobId, action: &str) -> Result<(), Error> {
        self.require_own(&named_job(state, id)?.spec.user, &format!("job {id}"), action)
    }

    /// Returns an error unless the caller is the owner of something, or an admin.
    pub(crate) fn require_own(&self, owner: &str, what: &str, action: &str) -> Result<(), Error> {
        if self.owns(owner) {
            return Ok(());
        }
        Err(Error::Denied(match owner {
            "" => format!("{what} belongs to no user; only admins can {action}"),
            _ => format!("{what} belongs to `{owner}`; only `{owner}` and admins can {action}"),
        }))
    }

    /// Returns an error unless the caller may download a blob: an agent those of its attempts and
    /// of the adapters of its servers, a user those of the jobs that the user may read and of
    /// registered versions.
    pub(crate) fn require_blob(&self, state: &State, blob: BlobHash) -> Result<(), Error> {
        self.set_subject(format!("blob {}", blob.short()));
        self.notes.lock().blob = Some(blob);
        let has = |job: &Job| job.files().any(|file| file.blob == blob);
        let is_of_version = || {
            let mut versions = Registry::of(state).versions();
            versions.any(|(.., it)| it.files_for(|user| self.owns(user)).any(|it| it.blob == blob))
        };
        let allowed = match &self.identity {
            _ if self.is_admin() => true,
            Identity::Agent(agent) => {
                state.jobs_on(agent).any(has) || is_adapter_served_by(state, agent, blob)
            }
            _ => {
                state.jobs().rev().any(|job| self.can_read(job) && has(job))
                    || (self.user().is_some() && is_of_version())
            }
        };
        if allowed {
            return Ok(());
        }
        Err(Error::Denied(format!("blob {} belongs to no job of {self}", blob.short())))
    }

    /// Returns an error unless the caller may still read the job and the file of the reply.
    pub(crate) fn require_again(&self, state: &State) -> Result<(), Error> {
        let Notes { job, blob, .. } = self.notes();
        // The stream of a removed job ends by itself.
        if let Some(id) = job.filter(|id| state.job(*id).is_some()) {
            self.require_read(state, id, "read it")?;
        }
        blob.map_or(Ok(()), |blob| self.require_blob(state, blob))
    }

    /// Returns an error unless the caller is the agent with this name and key.
    pub(crate) fn require_agent(
        &self,
        state: &State,
        name: &AgentName,
        key_hash: &[u8; 32],
    ) -> Result<(), Error> {
        self.require_name(name)?;
        if self.identity == Identity::Local || state.access().key_of(name) == Some(key_hash) {
            return Ok(());
        }
        Err(Error::revoked(name))
    }

    /// Returns an error unless the caller may speak for the agent `name`.
    pub(crate) fn require_name(&self, name: &AgentName) -> Result<(), Error> {
        self.set_subject(name);
        match &self.identity {
            Identity::Local => Ok(()),
            Identity::Agent(own) if own == name => Ok(()),
            _ => Err(Error::Denied(format!(
                "{self} cannot connect as agent `{name}`; ask an admin for a join token (`fleetune \
                 token create --agent`)"
            ))),
        }
    }
}

/// Returns the job that a request names. Users see a job on several GPUs as one, so no worker counts.
pub(super) fn named_job(state: &State, id: JobId) -> Result<&Job, Error> {
    Ok(state.job(id).filter(|_| state.whole_job(id) == id).ok_or(Refusal::UnknownJob(id))?)
}
