//! Identification of visitors, and their sign-in.

use axum::Json;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, header};
use axum::response::IntoResponse;
use fleetune_proto::tls::Token;
use serde::Deserialize;

use super::{Web, WebError};
use crate::error::Error;
use crate::requests::Caller;

/// Name of the cookie with the secret of the user's token.
const COOKIE: &str = "fleetune";

/// Identified sender of a request.
pub(super) struct Visitor(pub(super) Caller);

impl FromRequestParts<Web> for Visitor {
    type Rejection = WebError;

    async fn from_request_parts(parts: &mut Parts, web: &Web) -> Result<Self, WebError> {
        let host = host_of(parts);
        if web.coordinator.security.is_none() && !is_loopback(host.as_deref()) {
            // Another page could use a name that leads to this machine (DNS rebinding).
            return Err(Error::Denied("this coordinator answers only to localhost".into()).into());
        }
        if parts.method != Method::GET {
            // A change must come from this page. Programs send no origin.
            let origin = text(&parts.headers, &header::ORIGIN);
            let sender = origin.and_then(|it| it.split_once("://")).map(|(_, sender)| sender);
            if sender.is_some() && sender != host.as_deref() {
                return Err(Error::Denied("the request comes from another page".into()).into());
            }
        }
        Ok(Self(Caller::from_token(&web.coordinator, secret(&parts.headers))?))
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Returns the name and port that the browser used.
fn host_of(parts: &Parts) -> Option<String> {
    let authority = parts.uri.authority().map(ToString::to_string);
    authority.or_else(|| text(&parts.headers, &header::HOST).map(str::to_owned))
}

fn is_loopback(host: Option<&str>) -> bool {
    let Some(host) = host else { return false };
    let name = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|it| it.is_ascii_digit()));
    let name = name.map_or(host, |(name, _)| name).trim_matches(['[', ']']);
    name == "localhost" || name.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns the secret from the header of a program, or from the cookie of a browser. Programs may
/// send the whole token, which ends with the secret.
fn secret(headers: &HeaderMap) -> Option<&str> {
    let bearer = text(headers, &header::AUTHORIZATION).and_then(|it| it.strip_prefix("Bearer "));
    let bearer = bearer.map(|token| token.rsplit_once('-').map_or(token, |(_, secret)| secret));
    let cookies = text(headers, &header::COOKIE).into_iter().flat_map(|it| it.split("; "));
    let mut named = cookies.filter_map(|it| it.split_once('=')).filter(|(name, _)| *name == COOKIE);
    bearer.or_else(|| named.next().map(|(_, secret)| secret))
}

#[derive(Deserialize)]
pub(super) struct Login {
    token: String,
}

/// Checks a token, and stores its secret in a cookie that scripts cannot read.
pub(super) async fn login(
    State(web): State<Web>,
    Json(login): Json<Login>,
) -> Result<impl IntoResponse, WebError> {
    let token: Token = login.token.trim().parse().map_err(|_| {
        Error::Unauthenticated("this is not a token; it begins with `fleetune-user-`".into())
    })?;
    Caller::from_token(&web.coordinator, Some(&token.secret))?;
    Ok([(header::SET_COOKIE, cookie(&token.secret, 30 * 24 * 3600))])
}

/// Removes the cookie.
pub(super) async fn logout() -> impl IntoResponse {
    [(header::SET_COOKIE, cookie("", 0))]
}

fn cookie(secret: &str, seconds: u32) -> String {
    format!("{COOKIE}={secret}; Max-Age={seconds}; Path=/; HttpOnly; Secure; SameSite=Strict")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_machine_are_local() {
        for host in ["localhost:7070", "127.0.0.1:7070", "[::1]:7070", "localhost"] {
            assert!(is_loopback(Some(host)), "{host}");
        }
        for host in ["evil.example:7070", "10.0.0.5", "localhost.evil.example", ""] {
            assert!(!is_loopback(Some(host)), "{host}");
        }
        assert!(!is_loopback(None));
    }

    #[test]
    fn a_secret_is_found_in_both_places() {
        let headers =
            |name: HeaderName, value: &str| HeaderMap::from_iter([(name, value.parse().unwrap())]);
        assert_eq!(secret(&headers(header::AUTHORIZATION, "Bearer abc")), Some("abc"));
        let token = headers(header::AUTHORIZATION, "Bearer fleetune-user-12-abc");
        assert_eq!(secret(&token), Some("abc"));
        assert_eq!(secret(&headers(header::COOKIE, "a=b; fleetune=abc")), Some("abc"));
        assert_eq!(secret(&headers(header::COOKIE, "other=abc")), None);
    }
}
