//! Flow control in the tunnel of a server (`serving.proto`), and constructors of its messages.

use fleetune_shared::Endpoint;

use crate::v1::{self, from_server, to_server};

/// Bytes of one answer that a server may send before its client has read them.
pub const WINDOW_BYTES: usize = 256 << 10;

/// Maximum size of one part of an answer, and the amount that one credit returns to the window.
pub const PART_BYTES: usize = 64 << 10;

impl v1::Ask {
    /// Returns an empty request to a route.
    #[must_use]
    pub fn to(endpoint: Endpoint) -> Self {
        Self { path: endpoint.path().into(), ..Self::default() }
    }
}

impl v1::FromServer {
    /// Returns a message about a request.
    #[must_use]
    pub fn of(request: u64, message: from_server::Message) -> Self {
        Self { request, message: Some(message) }
    }

    /// Returns the end of an answer, which is complete if `error` is empty.
    #[must_use]
    pub fn end(request: u64, error: String) -> Self {
        Self::of(request, from_server::Message::End(v1::End { error }))
    }
}

impl v1::ToServer {
    /// Returns a message about a request.
    #[must_use]
    pub fn of(request: u64, message: to_server::Message) -> Self {
        Self { request, message: Some(message) }
    }

    /// Returns the message that a request's client is gone.
    #[must_use]
    pub fn hang_up(request: u64) -> Self {
        Self::of(request, to_server::Message::HangUp(v1::HangUp {}))
    }
}
