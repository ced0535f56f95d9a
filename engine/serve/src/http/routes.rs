//! Routes of OpenAI's API, and vLLM's for adapters and monitoring.

use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use fleetune_spec::Endpoint;
use fleetune_spec::stored_responses::Recorder;
use serde_json::{Value, json};
use tokio_stream::StreamExt as _;

use super::{Site, access};
use crate::adapters::AdapterFiles;
use crate::admission::Effort;
use crate::admission::cost::{BodySize, REQUEST_BYTES};
use crate::error::{ApiError, quoted};
use crate::request::{BODY_BYTES_MAX, Fields};
use crate::server::Server;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const REQUEST_ID_BYTES_MAX: usize = 128;
/// Time in which a request's body must arrive.
pub const BODY_TIME_MAX: Duration = Duration::from_secs(60);
/// Limit for the bodies of the routes that only name an adapter.
const NAMING_BYTES_MAX: usize = 1 << 20;
/// What hyper buffers of a connection: a part of the body, and 16 parts of the response.
const BUFFER_BYTES: usize = 384 << 10;
/// All clients have the same key.
const CALLER: u64 = 0;
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(super) fn router(site: Site) -> Router {
    let mut router = Router::new();
    for &endpoint in Endpoint::ALL {
        let handler = move |State(site), name, body| ask(site, endpoint, name, body);
        let handler = if endpoint.method() == "GET" { get(handler) } else { post(handler) };
        for pattern in endpoint.patterns() {
            router = router.route(&pattern, handler.clone());
        }
    }
    router
        .route("/health", get(health))
        .route("/ping", get(health).post(health))
        .route("/version", get(version))
        .route("/load", get(load))
        .route("/metrics", get(metrics))
        .route("/v1/models", get(models))
        .route("/v1/models/{*name}", get(model))
        .route("/v1/load_lora_adapter", post(load_adapter))
        .route("/v1/unload_lora_adapter", post(unload_adapter))
        .fallback(unknown_route)
        .method_not_allowed_fallback(wrong_method)
        .layer(from_fn_with_state(site.clone(), gate))
        .with_state(site)
}

/// Checks the access of every request, and gives its response an id.
async fn gate(State(site): State<Site>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let id = parts.headers.get(REQUEST_ID).filter(|id| id.len() <= REQUEST_ID_BYTES_MAX).cloned();
    let mut response = match (access::check(site.0.key, &parts), site.server()) {
        (Ok(()), _) => next.run(Request::from_parts(parts, body)).await,
        (Err(error), Ok(server)) => server.refuse(error),
        (Err(error), Err(_)) => error.into_response(),
    };
    let new_id = || HeaderValue::try_from(format!("req-{}", uuid::Uuid::new_v4().simple())).ok();
    response.headers_mut().extend(id.or_else(new_id).map(|id| (REQUEST_ID, id)));
    response
}

async fn health(State(site): State<Site>) -> Result<Json<Value>, ApiError> {
    if site.server()?.has_ended() {
        return Err(ApiError::unavailable("the decoder has ended"));
    }
    Ok(Json(json!({"status": "ok"})))
}

async fn version(State(site): State<Site>) -> Json<Value> {
    Json(json!({"version": site.0.version}))
}

async fn load(State(site): State<Site>) -> Result<Json<Value>, ApiError> {
    Ok(Json(json!({"server_load": site.server()?.in_flight()})))
}

async fn metrics(State(site): State<Site>) -> Result<Response, ApiError> {
    Ok(([(header::CONTENT_TYPE, OPEN_METRICS)], site.server()?.metrics()).into_response())
}

async fn models(State(site): State<Site>) -> Result<Json<Value>, ApiError> {
    let (server, adapters) = (site.server()?, site.0.catalog.names().await?);
    let adapters = adapters.iter().map(String::as_str).filter(|name| *name != server.name());
    let cards: Value =
        [server.name()].into_iter().chain(adapters).map(|it| card(server, it)).collect();
    Ok(Json(json!({"object": "list", "data": cards})))
}

async fn model(
    State(site): State<Site>,
    name: Result<Path<String>, PathRejection>,
) -> Result<Json<Value>, ApiError> {
    let Path(name) = name.map_err(|why| ApiError::invalid("model", why.body_text()))?;
    let server = site.server()?;
    site.0.catalog.find(server.name(), &name).await?;
    Ok(Json(card(server, &name)))
}

/// Returns the description of a model. Its `root` is its name, where vLLM shows a path.
fn card(server: &Server, name: &str) -> Value {
    json!({
        "id": name,
        "object": "model",
        "created": server.started_unix_seconds(),
        "owned_by": "fleetune",
        "root": name,
        "parent": (name != server.name()).then(|| server.name()),
        "max_model_len": server.context_tokens(),
    })
}

async fn ask(
    site: Site,
    endpoint: Endpoint,
    name: Result<Option<Path<String>>, PathRejection>,
    body: Body,
) -> Result<Response, ApiError> {
    let server = site.server()?;
    let response = async {
        let name = name.map_err(|why| ApiError::invalid("model", why.body_text()))?.map(|it| it.0);
        let body =
            endpoint.body_for(name.as_deref(), read(server, body, BODY_BYTES_MAX).await?.into());
        let mut body = Bytes::from(body.map_err(|why| ApiError::invalid("model", why))?);
        let mut recorder = None;
        if endpoint == Endpoint::Responses {
            let (stored, caller) = (&site.0.responses, CALLER.to_string());
            let whole = stored.resolve(&caller, &body).map_err(ApiError::unresolved)?;
            body = whole.map_or(body, Bytes::from);
            recorder = stored.recorder(&caller, body.clone());
        }
        let admitted = server.admit(endpoint, body, CALLER, BUFFER_BYTES).await?;
        let name = admitted.model().unwrap_or(server.name());
        let files = site.0.catalog.find(server.name(), name).await?;
        server.run(admitted, files).await.map(|response| recorded(response, recorder))
    };
    Ok(Box::pin(response).await.unwrap_or_else(|error| server.refuse(error)))
}

/// Shows each part of a response to a recorder before it is sent.
fn recorded(mut response: Response, recorder: Option<Recorder<Bytes>>) -> Response {
    let Some(mut recorder) = recorder else { return response };
    if let Some(bytes) = response.body().size_hint().exact() {
        response.headers_mut().insert(header::CONTENT_LENGTH, bytes.into());
    }
    let record = move |part: Result<Bytes, axum::Error>| part.inspect(|part| recorder.push(part));
    response.map(|body| Body::from_stream(body.into_data_stream().map(record)))
}

/// Makes an adapter resident before its first request.
async fn load_adapter(State(site): State<Site>, body: Body) -> Result<String, ApiError> {
    let server = site.server()?;
    let _memory = server.admission().arrive(CALLER, NAMING_BYTES_MAX)?;
    let (name, files) = named_adapter(&site, body).await?;
    server.adapters().get(files, &name).await?;
    Ok(format!("Success: LoRA adapter '{name}' added successfully."))
}

/// Frees the memory of an adapter. Its next request loads it again.
async fn unload_adapter(State(site): State<Site>, body: Body) -> Result<String, ApiError> {
    let (name, files) = named_adapter(&site, body).await?;
    site.server()?.adapters().unload(&files.folder);
    Ok(format!("Success: LoRA adapter '{name}' removed successfully."))
}

async fn named_adapter(site: &Site, body: Body) -> Result<(String, AdapterFiles), ApiError> {
    const NAME: &str = "lora_name";
    let server = site.server()?;
    let body = read(server, body, NAMING_BYTES_MAX).await?;
    let (bytes, memory) =
        (BodySize::of(&body).parsing(), server.admission().arrive(CALLER, body.len())?);
    let parse = move || {
        let (mut fields, _memory) = (Fields::parse(&body)?, memory);
        Ok((fields.take::<String>(NAME, "a name")?, fields.take::<String>("lora_path", "a name")?))
    };
    let (name, path) = server.admission().prepare(CALLER, Effort::of_text(bytes), parse).await?;
    let name = name.ok_or_else(|| ApiError::invalid(NAME, "`lora_name` is missing"))?;
    if path.is_some_and(|path| path != name) {
        let why = "`lora_path` differs from `lora_name`; put the adapter into the server's folder of \
                   adapters, and name it as it is called there";
        return Err(ApiError::invalid("lora_path", why));
    }
    let files = site.0.catalog.find(site.server()?.name(), &name).await?;
    let files = files.ok_or_else(|| ApiError::invalid(NAME, "`lora_name` is the base's name"))?;
    Ok((name, files))
}

async fn unknown_route(uri: Uri) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "unknown_route", Endpoint::missing(uri.path()))
}

async fn wrong_method(method: Method, uri: Uri) -> ApiError {
    let why =
        format!("{} does not take the method {}", quoted(uri.path()), quoted(method.as_str()));
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "wrong_method", why)
}

/// Reads a body. One that announces more than `bytes_max` is refused unread.
async fn read(server: &Server, body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(ApiError::too_large(bytes_max));
    }
    let broken = |why: String| ApiError::new(StatusCode::BAD_REQUEST, "invalid_json", why);
    let mut memory = server.admission().arrive(CALLER, REQUEST_BYTES)?;
    let collect = async {
        let (mut parts, mut bytes) = (body.into_data_stream(), Vec::new());
        while let Some(part) = parts.next().await {
            let part = part.map_err(|error| broken(format!("the body is incomplete: {error}")))?;
            if bytes.len() + part.len() > bytes_max {
                return Err(ApiError::too_large(bytes_max));
            }
            // The buffer doubles as it grows, and so does that of the connection.
            memory.grow_to(REQUEST_BYTES + 3 * (bytes.len() + part.len()))?;
            bytes.extend_from_slice(&part);
        }
        bytes.shrink_to_fit();
        Ok(bytes.into())
    };
    tokio::time::timeout(BODY_TIME_MAX, collect).await.unwrap_or_else(|_| {
        let why = format!("the body did not arrive within {} s", BODY_TIME_MAX.as_secs());
        Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", why))
    })
}
