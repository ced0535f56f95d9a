//! Way by which a request has come, which decides what proves its sender.

use axum::http::request::Parts;
use axum::http::{Method, Version, header};
use fleetune_loopback::{host_of, is_proxied, names_loopback};
use fleetune_proto::internal::{Channel, channel_of};
use fleetune_proto::tls::Remote;

use super::headers;
use super::protocol::GRPC_PREFIX;

/// Returns the channel of a request's connection. A program of the coordinator's account that acts
/// for somebody else gets [`Channel::Plain`], and so needs a token.
pub(super) fn of_connection(parts: &Parts) -> Channel {
    match parts.extensions.get::<Remote>().map_or(Channel::Plain, channel_of) {
        Channel::OwnAccount if acts_for_others(parts) => Channel::Plain,
        channel => channel,
    }
}

/// Returns the channel of a client's request. A token of Fleetune counts in place of the account,
/// but any other key does not, because OpenAI's clients always send one.
pub(super) fn of_client(parts: &Parts) -> Channel {
    match of_connection(parts) {
        Channel::OwnAccount if headers::has_whole_token(parts) => Channel::Plain,
        channel => channel,
    }
}

/// Returns whether a proxy has sent a request, or a browser for a page under another name.
fn acts_for_others(parts: &Parts) -> bool {
    // Commands may reach a loopback port through a tunnel with any name. Browsers use gRPC's method
    // POST only with an origin.
    let is_command = parts.version == Version::HTTP_2
        && parts.method == Method::POST
        && parts.uri.path().starts_with(GRPC_PREFIX)
        && !parts.headers.contains_key(header::ORIGIN);
    is_proxied(parts) || !(is_command || host_of(parts).is_some_and(names_loopback))
}
