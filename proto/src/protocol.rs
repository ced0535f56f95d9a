//! The protocol number on the wire.
//!
//! Each request has it in a header, which the coordinator's gate checks. Coordinators up to version 0.8.0
//! check nothing, so a client greets once on each connection. They do not know the greeting.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::LazyLock;
use std::task::{Context, Poll};

use fleetune_shared::protocol::{PROTOCOL, ProgramVersion};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::server::NamedService;

/// Header with the sender's number and version, such as `7 0.9.0`.
pub const PROTOCOL_HEADER: &str = "fleetune-protocol";
/// Path of the greeting, which has neither a request nor a reply.
pub const GREETING_PATH: &str = "/fleetune.v1.Greeter/Greet";

const NAME_BYTES_MAX: usize = 40;

/// Adds the number and the version of this program to a request or a reply.
pub fn set_own_version(headers: &mut HeaderMap) {
    static OWN: LazyLock<HeaderValue> = LazyLock::new(|| {
        let text = format!("{PROTOCOL} {}", ProgramVersion::OWN.name);
        HeaderValue::try_from(text).expect("a version is ASCII")
    });
    headers.insert(PROTOCOL_HEADER, OWN.clone());
}

/// Returns a request with the number of this program, for a channel that does not add it.
pub fn numbered<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    set_own_version(request.metadata_mut().as_mut());
    request
}

/// Returns the version of the sender of a request or a reply.
///
/// # Errors
/// The header is there, but has no number or no version.
pub fn version_in(headers: &HeaderMap) -> Result<ProgramVersion<'_>, String> {
    let Some(value) = headers.get(PROTOCOL_HEADER) else { return Ok(ProgramVersion::UNNUMBERED) };
    let invalid = || format!("the header {PROTOCOL_HEADER} is not a number and a version");
    let (number, name) =
        value.to_str().ok().and_then(|it| it.split_once(' ')).ok_or_else(invalid)?;
    match number.parse() {
        Ok(number) if (1..=NAME_BYTES_MAX).contains(&name.len()) => {
            Ok(ProgramVersion { protocol: Some(number), name })
        }
        _ => Err(invalid()),
    }
}

/// Service that answers the greeting.
#[derive(Clone, Copy, Debug)]
pub struct Greeter;

impl NamedService for Greeter {
    const NAME: &'static str = "fleetune.v1.Greeter";
}

impl Service<Request<Body>> for Greeter {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<Body>) -> Self::Future {
        ready(Ok(Status::ok("").into_http()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_header_is_an_old_program_and_a_damaged_one_is_refused() {
        let mut headers = HeaderMap::new();
        assert_eq!(version_in(&headers), Ok(ProgramVersion::UNNUMBERED));
        set_own_version(&mut headers);
        assert_eq!(version_in(&headers), Ok(ProgramVersion::OWN));
        for damaged in ["", "7", "7 ", "seven 0.9.0"] {
            headers.insert(PROTOCOL_HEADER, HeaderValue::from_static(damaged));
            assert!(version_in(&headers).is_err(), "{damaged}");
        }
    }
}
