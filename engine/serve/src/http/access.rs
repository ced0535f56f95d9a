//! Access to a server: for holders of the key, or without one, programs of the server's account.

use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use fleetune_loopback::{host_of, is_direct};

use super::connections::Peer;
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

/// Checks a request. With a key, the routes for monitoring stay open, but on loopback only for the
/// server's account.
pub(super) fn check(key: Option<ApiKey>, request: &Parts) -> Result<(), ApiError> {
    // A request without a connection comes from this process.
    let peer = match request.extensions.get().map_or(Peer::OwnAccount, |ConnectInfo(peer)| *peer) {
        Peer::OwnAccount if !is_direct(request) => Peer::OtherAccount,
        peer => peer,
    };
    match key {
        Some(_) if OPEN.contains(&request.uri.path()) && peer != Peer::OtherAccount => Ok(()),
        Some(key) => require_key(key, request),
        None => require_own(peer, request),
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

/// Refuses other accounts, and what a browser sends with a foreign page as its origin. Programs
/// send no origin.
fn require_own(peer: Peer, request: &Parts) -> Result<(), ApiError> {
    let host = host_of(request);
    let origin = text(request, &header::ORIGIN).and_then(|origin| origin.split_once("://"));
    let why = if peer != Peer::OwnAccount {
        "without a key, this server answers only the account that started it, and only as localhost; \
         for other accounts and proxies, its owner starts it with --api-key-file"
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
