//! Causes of failed requests, without reqwest's own text, which has the URL.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter::successors;

/// Reason why a request got no reply.
#[derive(Debug, PartialEq, Eq)]
pub enum HttpFailure {
    /// The request's time ran out.
    Timeout,
    /// The name of the host or of the proxy has no address.
    UnknownHost,
    /// The connection was refused or broke, with the cause.
    Connection(String),
    /// The handshake failed, with the cause, which may name the host.
    Tls(String),
    /// The URL is invalid, or the reply is not HTTP.
    Invalid,
}

impl From<reqwest::Error> for HttpFailure {
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        if error.is_timeout() {
            Self::Timeout
        } else if error.is_dns() {
            Self::UnknownHost
        } else if error.is_connect() && has_cause(&error, is_of_tls) {
            Self::Tls(root_cause(&error))
        } else if has_cause(&error, hyper::Error::is_parse) || is_invalid_url(&error) {
            Self::Invalid
        } else {
            Self::Connection(root_cause(&error))
        }
    }
}

/// Returns the text of the first cause of an error, which says the most.
#[must_use]
pub fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// Returns whether an error of connecting is one of rustls, all of which have this kind.
fn is_of_tls(error: &io::Error) -> bool {
    error.kind() == ErrorKind::InvalidData
}

/// Returns whether no request could be built. A client that found no thread or socket may start later.
fn is_invalid_url(error: &reqwest::Error) -> bool {
    error.is_builder() && !has_cause::<io::Error>(error, |_| true)
}

fn has_cause<E: Error + 'static>(error: &(dyn Error + 'static), test: fn(&E) -> bool) -> bool {
    successors(Some(error), |&error| wrapped_by(error))
        .any(|error| error.downcast_ref::<E>().is_some_and(test))
}

/// Returns the next cause. `source` of an `io::Error` would skip the error that it wraps.
fn wrapped_by<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    }
}
