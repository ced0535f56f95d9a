//! Identity, rate, role and audit line of a request that this member answers.

mod guard;
mod subject;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use fleetune_proto::routes::rule::{Open, Rule};
use fleetune_proto::tls::acceptor::Channel;
use tonic::{Code, Status};

use super::forward::Forwarded;
use super::protocol::{Ending, Protocol};
use super::sender::Sender;
use crate::audit::AuditLine;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::{Caller, Identity, Proof};
use crate::tasks::spawn;
use guard::guard;

/// Limits for reading the subject of a refused request.
const NAMED_BYTES_MAX: usize = 1024;
const NAMED_WITHIN: Duration = Duration::from_secs(1);
/// Time that a request to the hub's routes waits while its caller is over the rate limit.
pub const RATE_WAIT: Duration = Duration::from_secs(4);
const RATE_POLL: Duration = Duration::from_millis(50);

/// One request on its way through the gate.
pub(super) struct Passage {
    pub(super) coordinator: Arc<Coordinator>,
    pub(super) rule: Rule,
    pub(super) protocol: Protocol,
    proof: Proof,
    pub(super) channel: Channel,
    pub(super) caller: Caller,
    address: Option<IpAddr>,
    pub(super) forwarded: Option<Forwarded>,
    /// Number of changes of access when the caller was identified.
    access_changes: u64,
    /// Whether the end of a stream is in the audit log. Both bodies may end.
    has_ended: AtomicBool,
}

/// Admits a request, and has this member's handler answer it.
pub(super) async fn handle(
    passage: Passage,
    identified: Result<(), Error>,
    mut parts: Parts,
    body: Body,
    next: Next,
) -> Response {
    let Passage { rule, protocol, .. } = passage;
    if protocol != Protocol::Grpc {
        passage.caller.set_subject(parts.uri.path());
    }
    if let Err(error) = passage.admit(identified).await {
        return passage.refuse(error, body).await;
    }
    passage.forwarded.iter().for_each(|client| client.restore_host(&mut parts));
    let is_lost = match rule.needs_no_leader || rule.open == Open::All {
        true => None,
        false => {
            super::last_change::is_lost(&passage.coordinator, &passage.caller, &parts.headers).await
        }
    };
    let mut caller = passage.caller.with_request(&parts);
    caller.knows_lost_change = is_lost == Some(true);
    parts.extensions.insert(caller);
    parts.extensions.insert(passage.channel);
    let can_end = matches!(passage.proof, Proof::Token(_) | Proof::Certificate { .. });
    let is_guarded = can_end && rule.open != Open::All;
    let passage = Arc::new(passage);
    let body = if is_guarded { guard(body, &passage, Ending::Error) } else { body };
    let handle = async move {
        let mut response = next.run(Request::from_parts(parts, body)).await;
        if let Some(is_lost) = is_lost.filter(|is_lost| *is_lost || rule.changes) {
            super::last_change::renew(&passage.coordinator, is_lost, response.headers_mut());
        }
        passage.audit(failure_of(&response).as_ref());
        // The reply to a change has no stream, and a user may revoke their own token.
        let ending = Ending::of(protocol);
        let is_guarded = is_guarded && !rule.changes;
        response.map(|body| if is_guarded { guard(body, &passage, ending) } else { body })
    };
    if !rule.changes && rule.open != Open::All {
        return handle.await;
    }
    // A change reaches the audit log even if its client hangs up.
    let handled = spawn(handle).await;
    handled.unwrap_or_else(|error| protocol.error(error.into()))
}

impl Passage {
    /// Identifies the sender. Also returns why it is refused, unless the route is open to all.
    pub(super) fn begin(
        coordinator: Arc<Coordinator>,
        rule: Rule,
        protocol: Protocol,
        Sender { proof, channel, address, forwarded }: Sender,
    ) -> (Self, Result<(), Error>) {
        let fleet = coordinator.node.state();
        let (identity, identified) = match proof.identify(&fleet.state) {
            Ok(identity) => (identity, Ok(())),
            Err(_) if rule.open == Open::All => (Identity::Anonymous, Ok(())),
            Err(error) => (Identity::Anonymous, Err(error)),
        };
        let mut caller = Caller::new(identity);
        caller.admits_own_account = coordinator.security.admits_own_account;
        let passage = Self {
            coordinator,
            rule,
            protocol,
            proof,
            channel,
            caller,
            address,
            forwarded,
            access_changes: fleet.access_changes,
            has_ended: AtomicBool::new(false),
        };
        (passage, identified)
    }

    /// Returns an error unless the request may reach its handler.
    async fn admit(&self, identified: Result<(), Error>) -> Result<(), Error> {
        identified?;
        match (self.rule.open, self.caller.identity()) {
            (Open::Members, _) => return self.caller.member().map(drop),
            (Open::All, _) | (_, Identity::Local) => return Ok(()),
            _ => self.count_request().await?,
        }
        match (self.rule.open, self.caller.identity()) {
            (Open::All, _) | (Open::Agents | Open::AgentsAnd(_), Identity::Agent(_)) => Ok(()),
            (Open::Users(role) | Open::AgentsAnd(role), _) => {
                self.caller.require(role, self.rule.verb)
            }
            (Open::Agents | Open::Members, _) => Err(Error::Denied(format!(
                "{} cannot {}; ask an admin for a join token (`fleetune token create --agent`)",
                self.caller, self.rule.verb
            ))),
        }
    }

    /// Returns an error if the caller sends too many requests.
    async fn count_request(&self) -> Result<(), Error> {
        let security = &self.coordinator.security;
        if self.protocol != Protocol::Hub {
            return security.count_request(&self.caller.to_string(), Instant::now());
        }
        // The hub's clients send two requests for each file, and after a 429 they use a stale cache.
        // They are slowed down instead, and leave the allowance of the user's commands alone.
        let (sender, deadline) = (format!("{} (hub)", self.caller), Instant::now() + RATE_WAIT);
        loop {
            let now = Instant::now();
            match security.count_request(&sender, now) {
                Err(_) if now < deadline => tokio::time::sleep(RATE_POLL).await,
                counted => return counted,
            }
        }
    }

    async fn refuse(self, error: Error, body: Body) -> Response {
        if self.protocol == Protocol::Grpc && self.rule.is_named {
            let read = axum::body::to_bytes(body, NAMED_BYTES_MAX);
            if let Ok(Ok(frame)) = tokio::time::timeout(NAMED_WITHIN, read).await {
                self.caller.set_subject(subject::of_frame(&frame, self.rule));
            }
        }
        self.record(Some(&Status::unknown(error.to_string())));
        self.protocol.error(error)
    }

    /// Returns an error if a change since `checked` took away what the request has relied on.
    fn check_again(&self, checked: &mut u64) -> Result<(), Status> {
        let fleet = self.coordinator.node.state();
        if std::mem::replace(checked, fleet.access_changes) == fleet.access_changes {
            return Ok(());
        }
        // A new role comes with a new token.
        let allowed = self.proof.identify(&fleet.state);
        let Err(error) = allowed.and_then(|_| self.caller.require_again(&fleet.state)) else {
            return Ok(());
        };
        let status = Status::from(error);
        if !self.has_ended.swap(true, Ordering::Relaxed) {
            self.record(Some(&status));
        }
        Err(status)
    }

    /// Records a handled request if it is a change or was refused.
    fn audit(&self, failure: Option<&Status>) {
        let is_refusal = |status: &Status| {
            matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied)
        };
        if self.rule.changes
            || self.caller.notes().action.is_some()
            || failure.is_some_and(is_refusal)
        {
            self.record(failure);
        }
    }

    fn record(&self, failure: Option<&Status>) {
        let notes = self.caller.notes();
        let line = AuditLine {
            at_ms: self.coordinator.clock.now_ms(),
            who: notes.who.unwrap_or_else(|| self.caller.to_string()),
            action: notes.action.unwrap_or(self.rule.action),
            subject: notes.subject,
            error: failure.map(|status| status.message().to_owned()).or(notes.error),
            from: self.address,
        };
        self.coordinator.security.record(&self.caller.to_string(), line, Instant::now());
    }
}

/// Returns the error of a reply. Every handler leaves it among the extensions.
fn failure_of(response: &Response) -> Option<Status> {
    let code = response.status();
    let unexplained = || (!code.is_success()).then(|| Status::invalid_argument(code.to_string()));
    response.extensions().get::<Status>().cloned().or_else(unexplained)
}
