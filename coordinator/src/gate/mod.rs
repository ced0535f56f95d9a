//! The one place that every gRPC and HTTP request passes.
//!
//! ```text
//!   request ─▶ rule of its route ─▶ origin ─▶ identity ─▶ rate ─▶ role ─▶ handler ─▶ reply
//!                                     └──────────┴─────────┴───────┴────────┴─▶ audit log
//!   bodies of request and reply ─▶ guard: end when the identity or a used permission does
//! ```

mod guard;
mod headers;
mod routes;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use fleetune_proto::tls::Remote;
use fleetune_proto::v1;
use prost::Message as _;
use tonic::{Code, Status};

use crate::audit::AuditLine;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::{Caller, Identity, Proof};
use crate::serving::{self, ApiError};
use crate::web::error_response;
use guard::{Ending, guard};
use routes::{Open, Rule};

/// Start of the paths of all gRPC methods.
const GRPC_PREFIX: &str = "/fleetune.v1.";
/// Limits for reading the subject of a refused request.
const NAMED_BYTES_MAX: usize = 1024;
const NAMED_WITHIN: Duration = Duration::from_secs(1);

/// Puts the gate before all routes of a router.
pub(crate) fn protect(router: Router, coordinator: Arc<Coordinator>) -> Router {
    router.layer(middleware::from_fn_with_state(coordinator, pass))
}

/// One request on its way through the gate.
struct Passage {
    coordinator: Arc<Coordinator>,
    rule: Rule,
    is_grpc: bool,
    proof: Proof,
    caller: Caller,
    address: Option<IpAddr>,
    /// Number of changes of access when the caller was identified.
    access_changes: u64,
    /// Whether the end of a stream is in the audit log. Both bodies may end.
    has_ended: AtomicBool,
}

async fn pass(
    State(coordinator): State<Arc<Coordinator>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let method = parts.uri.path().strip_prefix(GRPC_PREFIX);
    let pattern = parts.extensions.get::<MatchedPath>().map(MatchedPath::as_str);
    let rule = match method {
        Some(method) => routes::grpc(method),
        None => pattern.and_then(|pattern| routes::http(&parts.method, pattern)),
    };
    let is_openai = parts.uri.path().starts_with(serving::PREFIX);
    let (rule, is_grpc) = match (rule, method, pattern) {
        (Some(rule), ..) => (rule, method.is_some()),
        (None, Some(_), _) => return Status::unimplemented("").into_http::<Body>(),
        (None, None, Some(_)) => return no_route(StatusCode::METHOD_NOT_ALLOWED, is_openai),
        (None, None, None) => return no_route(StatusCode::NOT_FOUND, is_openai),
    };
    let (passage, identified) = Passage::begin(coordinator, rule, is_grpc, &parts);
    if let Err(error) = passage.admit(&parts, identified) {
        return passage.refuse(error, body, is_openai).await;
    }
    parts.extensions.insert(passage.caller.clone());
    let is_guarded = passage.proof != Proof::Local && rule.open != Open::All;
    let passage = Arc::new(passage);
    let body = if is_guarded { guard(body, &passage, Ending::Error) } else { body };
    let remote = parts.extensions.get::<Remote>().filter(|_| rule.open != Open::All);
    let pending = remote.map(Remote::await_answer);
    let handle = async move {
        let _pending = pending;
        let response = next.run(Request::from_parts(parts, body)).await;
        passage.audit(failure_of(&response).as_ref());
        // The reply to a change has no stream, and a user may revoke their own token.
        let ending = if is_grpc { Ending::Trailers } else { Ending::Error };
        let is_guarded = is_guarded && !rule.changes;
        response.map(|body| if is_guarded { guard(body, &passage, ending) } else { body })
    };
    if !rule.changes && rule.open != Open::All {
        return handle.await;
    }
    // A change reaches the audit log even if its client hangs up.
    let handled = tokio::spawn(handle).await;
    handled.unwrap_or_else(|error| respond(is_grpc, Error::from(error).into()))
}

impl Passage {
    /// Identifies the sender. Also returns why it is anonymous, if it is.
    fn begin(
        coordinator: Arc<Coordinator>,
        rule: Rule,
        is_grpc: bool,
        parts: &Parts,
    ) -> (Self, Result<(), Error>) {
        let proof =
            if coordinator.security.is_some() { headers::proof(parts) } else { Proof::Local };
        let fleet = coordinator.node.state();
        let (identity, identified) = match proof.identify(&fleet.state) {
            Ok(identity) => (identity, Ok(())),
            Err(error) => (Identity::Anonymous, Err(error)),
        };
        let caller = Caller::new(identity);
        if !is_grpc {
            caller.set_subject(parts.uri.path());
        }
        let (address, access_changes) = (headers::address(parts), fleet.access_changes);
        let has_ended = AtomicBool::new(false);
        let passage =
            Self { coordinator, rule, is_grpc, proof, caller, address, access_changes, has_ended };
        (passage, identified)
    }

    /// Returns an error unless the request may reach its handler.
    fn admit(&self, parts: &Parts, identified: Result<(), Error>) -> Result<(), Error> {
        headers::require_own_origin(parts)?;
        let Some(security) = &self.coordinator.security else {
            // Programs may reach the port through a tunnel with any name. Browsers use gRPC's
            // method POST only with an origin.
            let is_program = self.is_grpc && !parts.headers.contains_key(header::ORIGIN);
            let is_program = is_program && parts.method == axum::http::Method::POST;
            let is_open = is_program || (self.rule.open == Open::All && !self.is_grpc);
            return if is_open { Ok(()) } else { headers::require_local_host(parts) };
        };
        if self.rule.open == Open::All {
            return Ok(());
        }
        identified?;
        security.count_request(&self.caller.to_string(), Instant::now())?;
        match (self.rule.open, self.caller.identity()) {
            (Open::All, _) | (Open::Agents | Open::AgentsAnd(_), Identity::Agent(_)) => Ok(()),
            (Open::Users(role) | Open::AgentsAnd(role), _) => {
                self.caller.require(role, self.rule.verb)
            }
            (Open::Agents, _) => Err(Error::Denied(format!(
                "{} cannot {}; ask an admin for a join token (`fleetune token create --agent`)",
                self.caller, self.rule.verb
            ))),
        }
    }

    async fn refuse(self, error: Error, body: Body, is_openai: bool) -> Response {
        if self.is_grpc && self.rule.is_named {
            let read = axum::body::to_bytes(body, NAMED_BYTES_MAX);
            if let Ok(Ok(frame)) = tokio::time::timeout(NAMED_WITHIN, read).await {
                self.caller.set_subject(subject_of(&frame));
            }
        }
        self.record(Some(&Status::unknown(error.to_string())));
        if is_openai {
            ApiError::from(error).into_response()
        } else {
            respond(self.is_grpc, error.into())
        }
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
        let Some(security) = &self.coordinator.security else { return };
        let notes = self.caller.notes();
        let line = AuditLine {
            at_ms: self.coordinator.clock.now_ms(),
            who: notes.who.unwrap_or_else(|| self.caller.to_string()),
            action: notes.action.unwrap_or(self.rule.action),
            subject: notes.subject,
            error: failure.map(|status| status.message().to_owned()).or(notes.error),
            from: self.address,
        };
        security.record(&self.caller.to_string(), line, Instant::now());
    }
}

fn no_route(status: StatusCode, is_openai: bool) -> Response {
    let expected = "expected GET /v1/models, POST /v1/completions or POST /v1/chat/completions";
    match is_openai {
        true => ApiError::new(status, "unknown_route", expected).into_response(),
        false => status.into_response(),
    }
}

fn respond(is_grpc: bool, status: Status) -> Response {
    if is_grpc { status.into_http() } else { error_response(status) }
}

/// Returns the error of a reply. Both kinds of handlers leave it among the extensions.
fn failure_of(response: &Response) -> Option<Status> {
    let code = response.status();
    let unexplained = || (!code.is_success()).then(|| Status::invalid_argument(code.to_string()));
    response.extensions().get::<Status>().cloned().or_else(unexplained)
}

/// Returns field 1 of the message in a gRPC frame: the number of a job, or a name.
fn subject_of(frame: &[u8]) -> String {
    // The frame begins with a flag and a length.
    let message = frame.get(5..).unwrap_or_default();
    let job = v1::JobRequest::decode(message).ok().filter(|request| request.job > 0);
    let name = || v1::AgentRequest::decode(message).unwrap_or_default().agent;
    job.map_or_else(name, |request| request.job.to_string())
}
