//! Connections without TLS. On loopback, any account could have taken the server's port, so a client
//! sends nothing unless the listener is of its own account or of root.

use std::error::Error;
use std::task::{Context, Poll};
use std::time::Duration;

use fleetune_loopback::may_trust_server;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use thiserror::Error;
use tokio::net::TcpStream;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Endpoint, Uri};

/// Why a client has closed a connection that it had just opened.
pub(crate) const OTHER_ACCOUNT: &str = "another account of this machine listens there";

#[derive(Debug, Error)]
#[error("{OTHER_ACCOUNT}")]
pub(crate) struct OtherAccount;

/// Returns a channel that connects on first use, within `connect_timeout`.
pub(crate) fn lazy_channel(endpoint: &Endpoint, connect_timeout: Duration) -> Channel {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(connect_timeout));
    endpoint.connect_with_connector_lazy(Connector(tcp))
}

struct Connector(HttpConnector);

impl Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let has_tls = uri.scheme_str() == Some("https");
        let connecting = self.0.call(uri);
        Box::pin(async move {
            let stream = connecting.await?;
            if has_tls || may_trust_server(stream.inner())? {
                return Ok(stream);
            }
            Err(OtherAccount.into())
        })
    }
}
