//! Web page of the coordinator, on the same port as its gRPC services.
//!
//! ```text
//!   browser ── page, assets ──▶ pages
//!           ── /api/… (JSON) ──▶ api ──▶ state, journal, log
//!   script  ◀─ /events/… ─────── events (server-sent events)
//!   Prometheus ── /metrics ────▶ metrics
//! ```
//!
//! Every route needs a rule in `gate/routes.rs`. A browser keeps its token as a cookie.

mod agent_history;
pub(crate) mod analysis;
pub(crate) mod api;
mod bookings;
pub(crate) mod compare;
mod control;
pub(crate) mod curves;
mod demand;
mod evaluations;
mod events;
pub(crate) mod job_list;
mod metrics;
mod models;
mod new_job;
mod pages;
pub(crate) mod questions;
mod results;
mod sign_in;
mod thumbnails;

use std::sync::Arc;

use axum::extract::rejection::ExtensionRejection;
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use fleetune_shared::JobId;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tonic::{Code, Status};

pub(crate) use self::pages::not_found;
use self::thumbnails::Thumbnails;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::reference::one_job;
use crate::requests::{Caller, Views, views};

/// Maximum number of open event streams.
const STREAMS_MAX: usize = 1024;

/// Shared data of all requests.
#[derive(Clone)]
struct Web {
    coordinator: Arc<Coordinator>,
    streams: Arc<Semaphore>,
    thumbnails: Arc<Thumbnails>,
}

/// The shared data, and the sender of one request.
#[derive(Clone)]
struct Visit {
    coordinator: Arc<Coordinator>,
    streams: Arc<Semaphore>,
    thumbnails: Arc<Thumbnails>,
    caller: Caller,
}

impl FromRequestParts<Web> for Visit {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, web: &Web) -> Result<Self, Self::Rejection> {
        let Extension(caller) = Extension::from_request_parts(parts, web).await?;
        let Web { coordinator, streams, thumbnails } = web.clone();
        Ok(Self { coordinator, streams, thumbnails, caller })
    }
}

impl Visit {
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Views<'_>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        views::read(&self.coordinator, &self.caller, read).await
    }

    /// Returns an error unless the visitor may read the job.
    fn require_read(&self, id: JobId, action: &str) -> Result<(), Error> {
        self.coordinator.state(|state| self.caller.require_read(state, id, action))
    }

    /// Returns the job that `text` names, after a read barrier, if the visitor may read it.
    async fn readable_job(&self, text: &str, action: &str) -> Result<JobId, Error> {
        self.coordinator.node.read_barrier().await?;
        let id = one_job(&self.coordinator, &self.caller, text)?;
        self.require_read(id, action)?;
        Ok(id)
    }
}

type JsonReply = Result<Json<serde_json::Value>, WebError>;

/// Returns the routes of the page.
pub(crate) fn router(coordinator: Arc<Coordinator>) -> Router {
    let streams = Arc::new(Semaphore::new(STREAMS_MAX));
    let web = Web { coordinator, streams, thumbnails: Arc::default() };
    pages::router()
        .route("/metrics", get(metrics::metrics))
        .route("/api/login", post(sign_in::login))
        .route("/api/logout", post(sign_in::logout))
        .route("/api/fleet", get(api::fleet))
        .route("/api/agents/{agent}/history", get(agent_history::history))
        .route("/api/jobs", get(job_list::jobs).post(new_job::submit))
        .route("/api/jobs/{id}", get(api::job))
        .route("/api/jobs/{id}/analysis", get(analysis::analysis))
        .route("/api/jobs/{id}/answers", get(analysis::answers))
        .route("/api/jobs/{id}/cancel", post(api::cancel))
        .route("/api/jobs/{id}/stop", post(control::stop))
        .route("/api/jobs/{id}/resume", post(control::resume))
        .route("/api/jobs/{id}/annotation", post(control::annotate))
        .route("/api/jobs/{id}/evaluations", post(evaluations::of_result))
        .route("/api/jobs/{id}/files/{*name}", get(api::file))
        .route("/api/jobs/{id}/images/{hash}", get(thumbnails::thumbnail))
        .route("/api/bookings", get(bookings::list))
        .route("/api/compare", get(compare::json))
        .route("/api/compare.csv", get(compare::csv))
        .route("/api/compare/study", get(compare::study))
        .route("/api/demand", get(demand::demand))
        .route("/api/pipelines", get(api::pipelines))
        .route("/api/pipelines/{name}/stop", post(control::stop_pipeline))
        .route("/api/pipelines/{name}", get(api::pipeline))
        .route("/api/plan", post(new_job::plan))
        .route("/api/registry", get(models::list))
        .route("/api/registry/{name}", get(models::model))
        .route("/api/registry/{name}/aliases", post(models::set_alias))
        .route("/api/registry/{name}/evaluations", post(evaluations::of_versions))
        .route("/api/registry/{name}/promotions", post(models::promote))
        .route("/api/registry/{name}/versions", post(models::register))
        .route("/api/revision", get(api::revision))
        .route("/api/sweeps", get(api::sweeps))
        .route("/api/sweeps/{name}", get(api::sweep).post(api::change_sweep))
        .route("/api/sweeps/{name}/stop", post(control::stop_sweep))
        .route("/api/results", get(results::results))
        .route("/api/answers", post(questions::ask))
        .route("/events/fleet", get(events::fleet))
        .route("/events/jobs/{id}", get(events::job))
        .layer(middleware::from_fn(add_security_headers))
        .with_state(web)
}

/// Adds headers that keep foreign scripts and frames away.
pub(crate) async fn add_security_headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, "default-src 'self'; frame-ancestors 'none'"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Reads the JSON of a request. A wrong value is named without its position, which no user of a form knows.
fn from_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|why| {
        let position = format!(" at line {} column {}", why.line(), why.column());
        Error::Invalid(if why.is_data() {
            why.to_string().trim_end_matches(&position).to_owned()
        } else {
            format!("the body is not valid JSON: {why}")
        })
    })
}

/// Error of a request.
struct WebError(Error);

impl<E: Into<Error>> From<E> for WebError {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for WebError {
    fn into_response(self) -> Response {
        error_response(self.0.into())
    }
}

/// Returns an error as JSON: `{"error": {"message": …}}`. The gate finds it among the extensions.
pub(crate) fn error_response(status: Status) -> Response {
    let code = match status.code() {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition | Code::AlreadyExists => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let body = serde_json::json!({"error": {"message": status.message()}});
    (code, Extension(status), Json(body)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize, PartialEq)]
    struct Body {
        version: u32,
    }

    #[test]
    fn a_body_with_a_repeated_key_is_refused_without_a_position() {
        let read = |text: &str| from_body::<Body>(text.as_bytes()).map_err(|why| why.to_string());
        assert_eq!(read(r#"{"version": 1}"#), Ok(Body { version: 1 }));
        let repeated = read(r#"{"version": 1, "version": 2}"#).unwrap_err();
        assert!(repeated.ends_with("duplicate field `version`"), "{repeated}");
        assert!(read("{").unwrap_err().contains("not valid JSON"));
    }
}
