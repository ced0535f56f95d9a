//! Credentials, address and origin of a request's sender.

use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use fleetune_loopback::host_of;
use fleetune_proto::tls::acceptor::Channel;
use fleetune_proto::tls::{Authority, Remote, Token, admission_of, agent_of, hash_secret};
use fleetune_scheduler::state::SecretHash;
use fleetune_shared::AgentName;

use crate::error::Error;
use crate::security::cookie;

/// Maximum size of a client's URL and headers together.
pub const HEADER_BYTES_MAX: usize = 32 << 10;
/// Size above which HTTP/2 may end a connection, with the requests of all users on it. No
/// forwarded request reaches it, even if JSON and Huffman codes make its headers five times as long.
pub(crate) const HTTP2_HEADER_BYTES_MAX: u32 = 6 * HEADER_BYTES_MAX as u32;
/// Bytes that HTTP/2 counts for a header besides its name and value (RFC 9113 6.5.2).
const HEADER_OVERHEAD_BYTES: usize = 32;

/// Returns an error if the head of a request is too large to forward.
pub(super) fn require_small(parts: &Parts) -> Result<(), Error> {
    let url = parts.uri.path_and_query().map_or(0, |it| it.as_str().len())
        + parts.uri.authority().map_or(0, |it| it.as_str().len());
    let headers = parts.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    let bytes = url + headers.sum::<usize>() + parts.headers.len() * HEADER_OVERHEAD_BYTES;
    if bytes <= HEADER_BYTES_MAX {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the request's URL and headers have {bytes} bytes, expected at most {HEADER_BYTES_MAX}; \
         in a browser, delete the cookies of this site"
    )))
}

/// Returns the agent and the admission in the certificate of a request's connection.
pub(super) fn certificate(parts: &Parts) -> Option<(AgentName, Option<String>)> {
    let certificate = parts.extensions.get::<Remote>()?.certificate.as_ref()?;
    Some((agent_of(certificate)?, admission_of(certificate)))
}

/// Returns the hash of the secret in the header of a program, or in the cookie of a browser. Programs
/// may send the whole token, which ends with the secret.
pub(super) fn token(parts: &Parts, channel: Channel, authority: &Authority) -> Option<SecretHash> {
    let secret = match bearer(&parts.headers) {
        Some(key) => key.rsplit_once('-').map_or(key, |(_, secret)| secret).to_owned(),
        None => cookie::masked(cookie::value(&parts.headers)?, channel, authority),
    };
    Some(hash_secret(&secret))
}

/// Returns whether a request has a whole token of this authority as its key.
pub(super) fn has_token_of(parts: &Parts, authority: &Authority) -> bool {
    let token = bearer(&parts.headers).and_then(|key| key.parse::<Token>().ok());
    token.is_some_and(|token| token.authority == authority.fingerprint())
}

/// Returns the address that a request came from, for the audit log.
pub(super) fn address(parts: &Parts) -> Option<std::net::IpAddr> {
    parts.extensions.get::<Remote>()?.address
}

/// Returns an error if a browser sent the request for another page. Programs send no origin, and
/// local files and sandboxed frames send `null`.
pub(super) fn require_own_origin(parts: &Parts) -> Result<(), Error> {
    let Some(origin) = parts.headers.get(header::ORIGIN) else { return Ok(()) };
    let sender = origin.to_str().ok().and_then(|it| it.split_once("://")).map(|(_, host)| host);
    if sender.is_some() && sender == host_of(parts) {
        return Ok(());
    }
    Err(Error::Denied(format!(
        "the request comes from another page: its Origin is `{:.100}`, but its Host is `{:.100}`; \
         a proxy must pass on the browser's Host, in nginx by `proxy_set_header Host $http_host`",
        String::from_utf8_lossy(origin.as_bytes()),
        host_of(parts).unwrap_or_default()
    )))
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_found_in_both_places() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(folder.path()).unwrap();
        for (name, value) in [
            (header::AUTHORIZATION, "Bearer abc"),
            (header::AUTHORIZATION, "Bearer fleetune-user-12-abc"),
            (header::COOKIE, "fleetune=abc"),
        ] {
            let request = axum::http::Request::get("/").header(name, value).body(()).unwrap();
            let found = token(&request.into_parts().0, Channel::Tls, &authority);
            assert_eq!(found, Some(hash_secret("abc")), "{value}");
        }
    }
}
