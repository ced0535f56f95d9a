//! Credentials, address and origin of a request's sender.

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, header};
use fleetune_loopback::host_of;
use fleetune_proto::internal::Channel;
use fleetune_proto::members::MemberId;
use fleetune_proto::tls::{Remote, Token, admission_of, agent_of, hash_secret, member_of};

use super::channel;
use crate::error::Error;
use crate::peers::SENDER;
use crate::requests::Proof;
use crate::web::COOKIE;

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

/// Returns the certificate of a request's connection, or else its token.
pub(super) fn credentials(parts: &Parts) -> Proof {
    match parts.extensions.get::<Remote>().and_then(|remote| remote.certificate.as_ref()) {
        Some(certificate) => agent_of(certificate).map_or(Proof::None, |agent| {
            Proof::Certificate { agent, admission: admission_of(certificate) }
        }),
        None => token(parts),
    }
}

/// Returns the proof in the headers of a request.
pub(super) fn token(parts: &Parts) -> Proof {
    secret(&parts.headers).map_or(Proof::None, |it| Proof::Token(hash_secret(it)))
}

/// Returns whether a request has a whole token as its key.
pub(super) fn has_whole_token(parts: &Parts) -> bool {
    bearer(&parts.headers).is_some_and(|key| key.parse::<Token>().is_ok())
}

/// Returns the coordinator that a request comes from. Its certificate proves that, or on loopback
/// its account.
pub(super) fn member(parts: &Parts) -> Option<MemberId> {
    match channel::of_connection(parts) {
        Channel::Tls => member_of(parts.extensions.get::<Remote>()?.certificate.as_ref()?),
        Channel::OwnAccount => parts.headers.get(SENDER)?.to_str().ok()?.parse().ok(),
        Channel::Plain => None,
    }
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

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    text(headers, &header::AUTHORIZATION)?.strip_prefix("Bearer ")
}

/// Returns the secret from the header of a program, or from the cookie of a browser. Programs may
/// send the whole token, which ends with the secret.
fn secret(headers: &HeaderMap) -> Option<&str> {
    let bearer = bearer(headers).map(|it| it.rsplit_once('-').map_or(it, |(_, secret)| secret));
    // Over HTTP/2, a browser may send each cookie as a header of its own.
    let cookies = headers.get_all(header::COOKIE).into_iter().filter_map(|it| it.to_str().ok());
    let cookies = cookies.flat_map(|it| it.split("; ")).filter_map(|it| it.split_once('='));
    bearer.or_else(|| cookies.filter(|(name, _)| *name == COOKIE).map(|(_, secret)| secret).next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_found_in_both_places() {
        let headers =
            |name: HeaderName, value: &str| HeaderMap::from_iter([(name, value.parse().unwrap())]);
        assert_eq!(secret(&headers(header::AUTHORIZATION, "Bearer abc")), Some("abc"));
        let token = headers(header::AUTHORIZATION, "Bearer fleetune-user-12-abc");
        assert_eq!(secret(&token), Some("abc"));
        assert_eq!(secret(&headers(header::COOKIE, "a=b; fleetune=abc")), Some("abc"));
        let mut two = headers(header::COOKIE, "other=abc");
        assert_eq!(secret(&two), None);
        two.append(header::COOKIE, "fleetune=def".parse().unwrap());
        assert_eq!(secret(&two), Some("def"));
    }
}
