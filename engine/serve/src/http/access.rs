//! Who may send requests: holders of the key, or without one, programs on this machine.

use std::net::IpAddr;

use axum::http::request::Parts;
use axum::http::{StatusCode, header};

use crate::error::ApiError;

const OPEN: [&str; 5] = ["/health", "/ping", "/version", "/load", "/metrics"];

/// Hash of the key that clients send as `Authorization: Bearer KEY`. Comparing hashes takes the same
/// time for any key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ApiKey(blake3::Hash);

impl ApiKey {
    /// Hashes a key. Returns `None` if it is empty or has characters that a header cannot carry.
    #[must_use]
    pub fn new(key: &str) -> Option<Self> {
        let is_valid = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.then(|| Self(blake3::hash(key.as_bytes())))
    }
}

/// Checks a request. With a key, only the routes for monitoring stay open.
pub(super) fn check(key: Option<ApiKey>, request: &Parts) -> Result<(), ApiError> {
    match key {
        Some(_) if OPEN.contains(&request.uri.path()) => Ok(()),
        Some(key) => require_key(key, request),
        None => require_local(request),
    }
}

fn require_key(key: ApiKey, request: &Parts) -> Result<(), ApiError> {
    let sent = text(request, &header::AUTHORIZATION).and_then(|value| value.split_once(' '));
    let sent = sent.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let why = match sent.and_then(|(_, sent)| ApiKey::new(sent.trim())) {
        Some(sent) if sent == key => return Ok(()),
        Some(_) => "the key is wrong",
        None => "the request has no key; send the header `Authorization: Bearer KEY`",
    };
    Err(ApiError::new(StatusCode::UNAUTHORIZED, "invalid_api_key", why))
}

/// Refuses what a browser sends for a foreign page: under a name of that page which leads here (DNS
/// rebinding), or with that page as its origin. Programs send no origin.
fn require_local(request: &Parts) -> Result<(), ApiError> {
    let authority = request.uri.authority().map(|authority| authority.as_str());
    let host = authority.or_else(|| text(request, &header::HOST));
    let origin = text(request, &header::ORIGIN).and_then(|origin| origin.split_once("://"));
    let why = if !host.is_some_and(is_loopback) {
        "without a key, this server answers only to localhost"
    } else if request.headers.contains_key(header::ORIGIN) && origin.map(|it| it.1) != host {
        "the request comes from another page"
    } else {
        return Ok(());
    };
    Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", why))
}

fn text<'a>(request: &'a Parts, name: &header::HeaderName) -> Option<&'a str> {
    request.headers.get(name)?.to_str().ok()
}

fn is_loopback(host: &str) -> bool {
    let split = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = split.map_or(host, |(name, _)| name).trim_matches(['[', ']']);
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
