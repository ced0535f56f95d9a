//! Handlers of `/v1`. The gate has checked their roles.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use fleetune_proto::v1;
use fleetune_scheduler::serving::NameError;
use fleetune_scheduler::serving::model::{ModelOrigin, ServedModel};
use fleetune_shared::limits::REQUEST_BODY_BYTES_MAX;
use fleetune_shared::stored_responses::{COORDINATOR_STORE_BYTES, StoredResponses};
use fleetune_shared::{ByteSize, Endpoint};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;

use super::api_error::ApiError;
use super::asked::Asked;
use super::listing;
use super::quota::{Permit, Quota};
use super::reply::reply;
use super::suspects::{Suspects, TURN_WITHIN};
use crate::coordinator::Coordinator;
use crate::requests::Caller;
use crate::tunnel::Unanswered;

/// Time in which a request's body must arrive.
pub const BODY_WITHIN: Duration = Duration::from_secs(60);
/// Maximum number of servers that get one request. `suspects` lets fewer of them fail.
const SERVERS_MAX: usize = 3;

/// State of all requests to servers, whichever route they came by.
#[derive(Clone)]
pub(crate) struct Api {
    pub(super) coordinator: Arc<Coordinator>,
    quota: Quota,
    suspects: Arc<Suspects>,
    responses: StoredResponses,
    pub(super) asked: Arc<Asked>,
}

impl Api {
    pub(crate) fn new(coordinator: Arc<Coordinator>) -> Self {
        Self {
            coordinator,
            quota: Quota::default(),
            suspects: Arc::default(),
            responses: StoredResponses::new(COORDINATOR_STORE_BYTES),
            asked: Arc::default(),
        }
    }
}

/// Returns whether a path or a pattern belongs to these routes.
pub(crate) fn is_path(route: &str) -> bool {
    route.starts_with("/v1/") || Endpoint::at(route).is_some()
}

/// Returns OpenAI's routes.
pub(crate) fn router(api: Api) -> Router {
    let mut router = Router::new();
    for &endpoint in Endpoint::ALL {
        let ask = move |api, caller, name, body| complete(api, caller, endpoint, name, body);
        let ask = if endpoint.method() == "GET" { get(ask) } else { post(ask) };
        router = endpoint.patterns().iter().fold(router, |all, at| all.route(at, ask.clone()));
    }
    router
        // The gate answers 503 while there is no leader.
        .route("/health", get(async || Json(json!({"status": "ok"}))))
        .route("/v1/models", get(models))
        .route("/v1/models/{*id}", get(model))
        .layer(middleware::from_fn(add_headers))
        .with_state(api)
}

/// Repeats or creates the id of a request, and keeps browsers from guessing a type.
async fn add_headers(request: Request, next: Next) -> Response {
    const ID: &str = "x-request-id";
    let new = || HeaderValue::from_str(&uuid::Uuid::new_v4().to_string()).ok();
    let id = request.headers().get(ID).cloned().or_else(new);
    let mut response = next.run(request).await;
    response.headers_mut().insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    if let Some(id) = id {
        response.headers_mut().insert(ID, id);
    }
    response
}

async fn models(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Value>, ApiError> {
    let list = move |it: &Coordinator| it.state(|state| listing::all(state, &caller));
    let data = api.coordinator.read_consistent(list).await?;
    Ok(Json(json!({"object": "list", "data": data})))
}

async fn model(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    id: Result<Path<String>, PathRejection>,
) -> Result<Json<Value>, ApiError> {
    let Path(id) = id.map_err(|_| NameError::Unknown)?;
    let found = api.coordinator.state(|state| listing::one(state, &caller, &id));
    found.map(Json).map_err(|why| ApiError::model_not_found(&id, why))
}

pub(super) async fn complete(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    endpoint: Endpoint,
    addressed: Result<Option<Path<String>>, PathRejection>,
    body: Body,
) -> Result<Response, ApiError> {
    let coordinator = &api.coordinator;
    let (body, mut permit) = read_body(&api.quota, &caller, body).await?;
    let addressed = addressed.map_err(|_| NameError::Unknown)?.map(|Path(name)| name);
    let mut body = endpoint.body_for(addressed.as_deref(), body.into()).map_err(|why| {
        ApiError::new(StatusCode::BAD_REQUEST, "invalid_value", why).about("model")
    })?;
    let mut name = addressed.map_or_else(|| model_of(&body), Ok)?;
    let mut target = usable_model(coordinator, &caller, &name)?;
    if matches!(target.origin, ModelOrigin::Version(_)) {
        // An alias that moves from here on changes only later requests, and the reply names the version.
        name = target.pinned_name(&name);
        replace_model(&mut body, &name);
    }
    let resolve = || usable_model(coordinator, &caller, &name);
    let (owner, is_responses) = (caller.to_string(), endpoint == Endpoint::Responses);
    if is_responses && let Some(whole) = api.responses.resolve(&owner, &body)? {
        if !permit.grow_to(whole.len()) {
            return Err(ApiError::queue_full());
        }
        body = whole;
    }
    // Otherwise the number of cached tokens would tell a user what others have asked. A server
    // also shares its places by this number.
    let salt = blake3::hash(owner.as_bytes());
    let cache_salt = u64::from_le_bytes(std::array::from_fn(|at| salt.as_bytes()[at]));
    let (record, permit) = (api.suspects.record(&salt, endpoint.path(), &body), Arc::new(permit));
    let is_suspect = || coordinator.state(|state| record.check(state));
    for _ in 0..SERVERS_MAX {
        is_suspect()?;
        // The state tells how a server has ended by the time that the next one is ready.
        let (mut reached, mut turn) = (coordinator.reach_server(&caller, &target).await, None);
        if is_suspect()? && reached.is_ok() {
            turn = Some(record.turn(TURN_WITHIN).await?);
            reached = coordinator.reach_server(&caller, &target).await;
            is_suspect()?;
        }
        let (tunnel, visit) = reached?;
        let sent = record.sent(tunnel.server(), turn);
        // A running job may have replaced its checkpoint while the server started.
        target = Some(resolve()?).filter(|now| now.base == target.base).unwrap_or(target);
        let adapter = target.adapter.clone().map(Into::into);
        let ask = v1::Ask { body: body.clone(), adapter, cache_salt, ..v1::Ask::to(endpoint) };
        match tunnel.ask(ask, visit, permit.clone()).begin().await {
            Ok(answer) => {
                let recorder =
                    if is_responses { api.responses.recorder(&owner, body) } else { None };
                return Ok(reply(answer, permit, sent, recorder));
            }
            Err(Unanswered::Failed(why)) if resolve()? == target => {
                return Err(ApiError::unavailable(why));
            }
            Err(Unanswered::Failed(_)) => {}
            Err(Unanswered::Lost) => sent.lose(),
        }
        target = resolve()?;
    }
    Err(ApiError::unavailable(format!("{SERVERS_MAX} servers ended before they had answered")))
}

/// Returns the model that a name stands for now, if the caller may use it.
fn usable_model(
    coordinator: &Coordinator,
    caller: &Caller,
    name: &str,
) -> Result<ServedModel, ApiError> {
    coordinator.state(|state| {
        let model = ServedModel::find(state, caller, name)
            .map_err(|why| ApiError::model_not_found(name, why))?;
        if let ModelOrigin::Job(job) = model.origin {
            // The gate then ends the answer with the permission to read this job.
            caller.require_read(state, job, "use it")?;
        }
        Ok(model)
    })
}

/// Replaces the field `model` in the text of a body, whose parsed form can be 40 times as large. A body
/// that is no JSON stays, and its server refuses it.
fn replace_model(body: &mut Vec<u8>, name: &str) {
    #[derive(Deserialize)]
    struct Named<'a> {
        #[serde(borrow)]
        model: &'a RawValue,
    }
    let Ok(Named { model }) = serde_json::from_slice(body) else { return };
    let start = model.get().as_ptr().addr() - body.as_ptr().addr();
    let place = start..start + model.get().len();
    body.splice(place, json!(name).to_string().into_bytes());
}

async fn read_body(
    quota: &Quota,
    caller: &Caller,
    body: Body,
) -> Result<(Bytes, Permit), ApiError> {
    let too_large = || {
        let most = ByteSize(REQUEST_BODY_BYTES_MAX as u64);
        let message = format!("expected a complete body of at most {most}");
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "request_too_large", message)
    };
    let announced = usize::try_from(body.size_hint().lower()).ok();
    let announced =
        announced.filter(|bytes| *bytes <= REQUEST_BODY_BYTES_MAX).ok_or_else(too_large)?;
    let mut permit = quota.admit(caller.to_string(), announced).ok_or_else(ApiError::queue_full)?;
    let collect = async {
        let mut parts = body.into_data_stream();
        let mut bytes = Vec::with_capacity(announced);
        while let Some(part) = parts.next().await {
            let part = part.map_err(|_| too_large())?;
            let size = bytes.len() + part.len();
            if size > REQUEST_BODY_BYTES_MAX {
                return Err(too_large());
            }
            if !permit.grow_to(size) {
                return Err(ApiError::queue_full());
            }
            bytes.extend_from_slice(&part);
        }
        bytes.shrink_to_fit();
        Ok(Bytes::from(bytes))
    };
    let read = timeout(BODY_WITHIN, collect).await;
    let read = read.map_err(|_| {
        let message = format!("the body did not arrive within {} s", BODY_WITHIN.as_secs());
        ApiError::new(StatusCode::REQUEST_TIMEOUT, "timeout", message)
    })?;
    Ok((read?, permit))
}

/// Returns the field `model` of a body. The server reads the other fields.
fn model_of(body: &[u8]) -> Result<String, ApiError> {
    #[derive(Deserialize)]
    struct Named {
        model: String,
    }
    serde_json::from_slice(body).map(|Named { model }| model).map_err(|error| {
        let message = format!(
            "expected JSON with a model such as \"job:12\", or a path that begins with \
             /models/job:12: {error}"
        );
        let invalid = ApiError::new(StatusCode::BAD_REQUEST, "invalid_value", message);
        if error.is_data() { invalid.about("model") } else { invalid }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_top_field_model_is_replaced() {
        let replaced = |text: &str| {
            let mut body = text.as_bytes().to_vec();
            replace_model(&mut body, "model:q@2");
            String::from_utf8(body).unwrap()
        };
        let body = r#"{"a": {"model": "é"}, "model" : "model:q@pro\u0064", "n": 1}"#;
        assert_eq!(replaced(body), r#"{"a": {"model": "é"}, "model" : "model:q@2", "n": 1}"#);
        assert_eq!(replaced("{"), "{");
    }
}
