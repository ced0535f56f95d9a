//! Connection to one server, with the proof of the client's identity.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{self, HeaderMap, HeaderValue, header};
use tonic::transport::{Channel, Endpoint};

use super::error::{ClientError, ErrorCode};
use crate::own_server::lazy_channel;
use crate::protocol::set_own_version;
use crate::tls::{Credentials, Proof, ServerKind};

/// Settings that all connections of a client share.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    pub(super) server: ServerKind,
    /// Absent without TLS.
    pub(super) credentials: Option<Arc<Credentials>>,
}

/// Channel that connects on first use.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) url: Arc<str>,
    pub(super) channel: Channel,
    /// Header with the token of a user.
    authorization: Option<HeaderValue>,
}

impl Connector {
    pub(super) fn scheme(&self) -> &'static str {
        if self.credentials.is_some() { "https" } else { "http" }
    }

    /// Returns an error for an invalid URL. One with the other scheme is invalid, so that no
    /// credentials are sent without TLS.
    pub(super) fn endpoint(&self, url: &str) -> Result<Endpoint, ClientError> {
        let scheme = self.scheme();
        let invalid = || {
            ClientError::new(ErrorCode::Invalid, format!("`{url}` is not a coordinator's address"))
                .with_hint(format!("write it as {scheme}://HOST:PORT, such as gpu-box:7070"))
        };
        let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|_| invalid())?;
        let uri = endpoint.uri();
        if uri.scheme_str() != Some(scheme) || uri.port().is_none() || uri.host().is_none() {
            return Err(invalid());
        }
        Ok(endpoint)
    }

    pub(super) fn open(&self, url: &str) -> Result<Connection, ClientError> {
        let (mut endpoint, mut authorization) = (self.endpoint(url)?, None);
        if let Some(credentials) = &self.credentials {
            let (config, verifier) = credentials.client_config(self.server.clone());
            let refused = |error: tonic::transport::Error| {
                ClientError::new(ErrorCode::Internal, format!("TLS: {error}"))
            };
            endpoint = endpoint.tls_config_with_verifier(config, verifier).map_err(refused)?;
            if let Proof::Secret(secret) = &credentials.proof {
                authorization = HeaderValue::try_from(format!("Bearer {secret}")).ok();
                authorization.iter_mut().for_each(|value| value.set_sensitive(true));
            }
        }
        let endpoint = endpoint
            .http2_keep_alive_interval(Duration::from_secs(10))
            .keep_alive_timeout(Duration::from_secs(20))
            .keep_alive_while_idle(true);
        // Long enough for one lost packet, and short enough that a wrong address is reported soon.
        let channel = lazy_channel(&endpoint, Duration::from_millis(2500));
        Ok(Connection { url: url.into(), channel, authorization })
    }
}

impl Connection {
    /// Returns the headers that identify the client and its version.
    pub(super) fn headers(&self) -> HeaderMap {
        let token = self.authorization.iter().map(|value| (header::AUTHORIZATION, value.clone()));
        let mut headers: HeaderMap = token.collect();
        set_own_version(&mut headers);
        headers
    }

    /// Sends a request with the user's token, and returns when the headers of the reply arrive.
    pub(super) async fn send(
        &self,
        mut request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        request.headers_mut().extend(self.headers());
        let mut channel = self.channel.clone();
        let sent = async {
            poll_fn(|cx| channel.poll_ready(cx)).await?;
            channel.call(request).await
        };
        sent.await.map_err(|error| Status::from_error(Box::new(error)))
    }
}
