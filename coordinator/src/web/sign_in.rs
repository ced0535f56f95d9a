//! Sign-in of a browser.

use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use fleetune_proto::tls::acceptor::Channel;
use fleetune_proto::tls::{Token, hash_secret};
use serde::Deserialize;

use super::{Web, WebError};
use crate::error::Error;
use crate::requests::Proof;
use crate::security::cookie;

#[derive(Deserialize)]
pub(super) struct Login {
    token: String,
}

/// Checks a token, and stores its secret in a cookie that scripts cannot read.
pub(super) async fn login(
    State(web): State<Web>,
    Extension(channel): Extension<Channel>,
    headers: HeaderMap,
    Json(login): Json<Login>,
) -> Result<impl IntoResponse, WebError> {
    let token: Token = login.token.trim().parse().map_err(|_| {
        Error::Unauthenticated("this is not a token; it begins with `fleetune-user-`".into())
    })?;
    web.coordinator.state(|state| Proof::Token(hash_secret(&token.secret)).identify(state))?;
    let value = cookie::masked(&token.secret, channel, &web.coordinator.security.authority);
    Ok([(header::SET_COOKIE, set_cookie(&value, 30 * 24 * 3600, &headers))])
}

/// Removes the cookie.
pub(super) async fn logout(headers: HeaderMap) -> impl IntoResponse {
    [(header::SET_COOKIE, set_cookie("", 0, &headers))]
}

fn set_cookie(value: &str, seconds: u32, request: &HeaderMap) -> String {
    // Safari keeps no `Secure` cookie of a page without TLS, even on loopback.
    let origin = request.get(header::ORIGIN);
    let is_plain = origin.is_some_and(|origin| origin.as_bytes().starts_with(b"http://"));
    let secure = if is_plain { "" } else { " Secure;" };
    format!(
        "{}={value}; Max-Age={seconds}; Path=/; HttpOnly;{secure} SameSite=Strict",
        cookie::NAME
    )
}
