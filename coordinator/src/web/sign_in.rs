//! Sign-in of a browser.

use axum::Json;
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use fleetune_proto::tls::{Token, hash_secret};
use serde::Deserialize;

use super::{Web, WebError};
use crate::error::Error;
use crate::requests::Proof;

/// Name of the cookie with the secret of the user's token.
pub(crate) const COOKIE: &str = "fleetune";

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
    if web.coordinator.security.is_some() {
        web.coordinator.state(|state| Proof::Token(hash_secret(&token.secret)).identify(state))?;
    }
    Ok([(header::SET_COOKIE, cookie(&token.secret, 30 * 24 * 3600))])
}

/// Removes the cookie.
pub(super) async fn logout() -> impl IntoResponse {
    [(header::SET_COOKIE, cookie("", 0))]
}

fn cookie(secret: &str, seconds: u32) -> String {
    format!("{COOKIE}={secret}; Max-Age={seconds}; Path=/; HttpOnly; Secure; SameSite=Strict")
}
