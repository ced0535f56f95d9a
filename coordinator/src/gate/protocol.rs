//! Protocols of the port, each with its own shape of errors.

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use fleetune_shared::Endpoint;
use http_body::Frame;
use tonic::Status;

use crate::error::Error;
use crate::hub_api::{self, HubApiError};
use crate::serving::{self, ApiError};
use crate::web::{error_response, not_found};

/// Start of the paths of all gRPC methods.
pub(super) const GRPC_PREFIX: &str = "/fleetune.v1.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Grpc,
    /// The web page and its JSON.
    Web,
    OpenAi,
    /// Read routes of the Hugging Face hub.
    Hub,
}

impl Protocol {
    /// Returns the protocol of a request. `pattern` is the path of its route, if it has one.
    pub(super) fn of(path: &str, pattern: Option<&str>) -> Self {
        match pattern.unwrap_or(path) {
            _ if path.starts_with(GRPC_PREFIX) => Self::Grpc,
            route if serving::is_path(route) => Self::OpenAi,
            route if hub_api::is_path(route) => Self::Hub,
            _ => Self::Web,
        }
    }

    pub(super) fn error(self, error: Error) -> Response {
        match self {
            Self::Grpc => Status::from(error).into_http(),
            Self::Web => error_response(error.into()),
            Self::OpenAi => ApiError::from(error).into_response(),
            Self::Hub => HubApiError::from(error).into_response(),
        }
    }

    /// Returns the reply to a request whose headers are too large.
    pub(super) fn too_large(self, error: Error) -> Response {
        let mut response = self.error(error);
        if self != Self::Grpc {
            *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        }
        response
    }

    /// Returns the reply for a path or a method without a rule.
    pub(super) fn no_route(self, status: StatusCode, path: &str) -> Response {
        match self {
            Self::Grpc => Status::unimplemented("").into_http::<Body>(),
            Self::Web if status == StatusCode::NOT_FOUND && !path.starts_with("/api/") => {
                not_found()
            }
            Self::Web => status.into_response(),
            Self::OpenAi if status == StatusCode::METHOD_NOT_ALLOWED => {
                let why = "the route takes another method: POST if it has a body, else GET";
                ApiError::new(status, "unknown_route", why).into_response()
            }
            Self::OpenAi => {
                ApiError::new(status, "unknown_route", Endpoint::missing(path)).into_response()
            }
            Self::Hub => {
                let expected = "this endpoint is a fleet and not the public hub; it lists and \
                    sends the models jobs/NUMBER, sweeps/NAME and bases/NUMBER";
                HubApiError::new(status, expected).into_response()
            }
        }
    }
}

/// Way to tell the reader of a body why it ends early.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    /// The status of a gRPC reply.
    Trailers,
    /// An error, which breaks an HTTP reply off, or fails the handler that reads a request.
    Error,
}

impl Ending {
    /// Returns the way for a reply.
    pub(super) fn of(protocol: Protocol) -> Self {
        if protocol == Protocol::Grpc { Self::Trailers } else { Self::Error }
    }

    pub(super) fn last_frame(self, status: Status) -> Result<Frame<Bytes>, axum::Error> {
        match self {
            Self::Trailers => trailers(&status).map_err(axum::Error::new),
            Self::Error => Err(axum::Error::new(status)),
        }
    }
}

fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
}
