//! Web page of the coordinator, on the same port as its gRPC services.
//!
//! ```text
//!   browser ── page, assets ──▶ pages
//!           ── /api/… (JSON) ──▶ api ──▶ state, journal, log
//!           ◀─ /events/… ─────── events (server-sent events)
//!   Prometheus ── /metrics ────▶ metrics
//! ```
//!
//! Every route needs a rule in `gate/routes.rs`. A browser keeps its token as a cookie.

mod analysis;
mod api;
mod compare;
mod control;
mod curves;
mod events;
mod job_list;
mod metrics;
mod new_job;
mod pages;
mod sign_in;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use tokio::sync::Semaphore;
use tonic::{Code, Status};

use crate::coordinator::Coordinator;
use crate::error::Error;

pub(crate) use sign_in::COOKIE;

/// Maximum number of open event streams.
const STREAMS_MAX: usize = 1024;

/// Shared data of all requests.
#[derive(Clone)]
struct Web {
    coordinator: Arc<Coordinator>,
    streams: Arc<Semaphore>,
}

/// Returns the routes of the page.
pub(crate) fn router(coordinator: Arc<Coordinator>) -> Router {
    let web = Web { coordinator, streams: Arc::new(Semaphore::new(STREAMS_MAX)) };
    pages::router()
        .route("/metrics", get(metrics::metrics))
        .route("/api/login", post(sign_in::login))
        .route("/api/logout", post(sign_in::logout))
        .route("/api/fleet", get(api::fleet))
        .route("/api/jobs", get(job_list::jobs).post(new_job::submit))
        .route("/api/jobs/{id}", get(api::job))
        .route("/api/jobs/{id}/analysis", get(analysis::analysis))
        .route("/api/jobs/{id}/answers", get(analysis::answers))
        .route("/api/jobs/{id}/cancel", post(api::cancel))
        .route("/api/jobs/{id}/stop", post(control::stop))
        .route("/api/jobs/{id}/resume", post(control::resume))
        .route("/api/jobs/{id}/annotation", post(control::annotate))
        .route("/api/jobs/{id}/files/{*name}", get(api::file))
        .route("/api/compare", get(compare::json))
        .route("/api/compare.csv", get(compare::csv))
        .route("/api/plan", post(new_job::plan))
        .route("/api/sweeps", get(api::sweeps))
        .route("/api/sweeps/{name}", get(api::sweep).post(api::change_sweep))
        .route("/api/results", get(api::results))
        .route("/api/answers", post(api::ask))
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
    (code, axum::Extension(status), axum::Json(body)).into_response()
}
