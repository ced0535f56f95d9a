//! Way by which a request has come, which decides what proves its sender.

use axum::http::request::Parts;
use axum::http::{Method, Version, header};
use fleetune_loopback::{is_direct, is_proxied};
use fleetune_proto::members::MemberId;
use fleetune_proto::tls::acceptor::{Channel, channel_of};
use fleetune_proto::tls::{Authority, Remote, member_of};

use super::headers;
use super::protocol::GRPC_PREFIX;
use crate::peers::SENDER;

/// Returns the channel of a request's connection. A program of the coordinator's account that acts
/// for somebody else gets [`Channel::Plain`], and so needs a token.
fn of_connection(parts: &Parts) -> Channel {
    match parts.extensions.get::<Remote>().map_or(Channel::Plain, channel_of) {
        Channel::OwnAccount if acts_for_others(parts) => Channel::Plain,
        channel => channel,
    }
}

/// Returns the channel of a client's request. A token of this fleet counts in place of the account,
/// but any other key does not, because OpenAI's clients always send one.
pub(super) fn of_client(parts: &Parts, authority: &Authority) -> Channel {
    match of_connection(parts) {
        Channel::OwnAccount if headers::has_token_of(parts, authority) => Channel::Plain,
        channel => channel,
    }
}

/// Returns the coordinator that a request comes from. Its certificate proves that, or on loopback
/// its account.
pub(super) fn member(parts: &Parts) -> Option<MemberId> {
    match of_connection(parts) {
        Channel::Tls => member_of(parts.extensions.get::<Remote>()?.certificate.as_ref()?),
        Channel::OwnAccount => parts.headers.get(SENDER)?.to_str().ok()?.parse().ok(),
        Channel::Plain | Channel::OtherAccount(_) => None,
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
    if is_command { is_proxied(parts) } else { !is_direct(parts) }
}
