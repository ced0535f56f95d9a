//! Server side of a coordinator's connections, for gRPC, browsers and clients of HTTP/1.1.
//!
//! ```text
//!   Incoming ──▶ handshake, each in its own task ──▶ Accepted ──▶ server; requests carry a Remote
//! ```
//!
//! On loopback, one port takes connections with and without TLS.

use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use fleetune_loopback::Account;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_stream::Stream;
use tonic::transport::server::Connected;

use super::authority::HANDSHAKE;
use super::{Authority, HostCertificate, HostName, TlsError};
use crate::connections::{Connection, Incoming, PendingAnswer, PendingAnswers};

/// TLS settings of a coordinator.
#[derive(Clone, Debug)]
pub struct ServerTls(Arc<ServerConfig>);

impl ServerTls {
    /// Issues a certificate for `names`. Clients that ask for a name of `host` get that one
    /// instead. Clients may have a certificate of `authority`.
    ///
    /// # Errors
    /// The certificate cannot be issued.
    pub fn new(
        authority: &Authority,
        names: &[HostName],
        host: Option<HostCertificate>,
    ) -> Result<Self, TlsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let (certificate, key) = authority.certify_coordinator(names)?;
        let chain = vec![certificate.der().clone(), authority.der().clone()];
        let fleet = Arc::new(CertifiedKey::from_der(chain, key.into(), &provider)?);
        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone())?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
        let clients = clients.allow_unauthenticated().build();
        let clients = clients.map_err(|error| rustls::Error::General(error.to_string()))?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(Arc::new(Certificates { fleet, host }));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Self(Arc::new(config)))
    }
}

/// Certificates of a server, chosen by the name that the client asks for (SNI).
#[derive(Debug)]
struct Certificates {
    fleet: Arc<CertifiedKey>,
    host: Option<HostCertificate>,
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = self.host.as_ref().zip(hello.server_name());
        let host = host.filter(|(host, name)| host.answers_to(name));
        Some(Arc::clone(host.map_or(&self.fleet, |(host, _)| &host.key)))
    }
}

/// Stream of connections that are ready for requests. It never ends and never returns an error.
#[derive(Debug)]
pub struct Acceptor {
    incoming: Incoming,
    tls: Option<ServerTls>,
    is_on_loopback: bool,
    /// Each holds a connection, so the limits of `incoming` bound their number.
    handshakes: JoinSet<io::Result<Accepted>>,
}

impl Acceptor {
    /// Accepts the connections of `incoming`. With `tls`, plain HTTP requests get a redirect,
    /// except on loopback.
    #[must_use]
    pub fn new(incoming: Incoming, tls: Option<ServerTls>) -> Self {
        let is_on_loopback = incoming.is_on_loopback();
        let incoming = incoming.redirecting_to_https(tls.is_some() && !is_on_loopback);
        Self { incoming, tls, is_on_loopback, handshakes: JoinSet::new() }
    }
}

async fn accept(
    tls: Option<ServerTls>,
    is_on_loopback: bool,
    mut connection: Connection,
) -> io::Result<Accepted> {
    if let Some(tls) = tls
        && (!is_on_loopback || connection.begins_tls().await?)
    {
        return shake_hands(tls, connection).await;
    }
    let channel = match is_on_loopback.then(|| connection.account()).transpose()? {
        Some(Account::Own) => Channel::OwnAccount,
        Some(Account::Other(id)) => Channel::OtherAccount(id),
        Some(Account::Unknown) | None => Channel::Plain,
    };
    let remote = Remote::of(&connection, channel);
    Ok(Accepted { stream: Box::new(connection), remote })
}

async fn shake_hands(tls: ServerTls, connection: Connection) -> io::Result<Accepted> {
    let mut remote = Remote::of(&connection, Channel::Tls);
    let handshake = TlsAcceptor::from(tls.0).accept(connection);
    let stream = tokio::time::timeout(HANDSHAKE, handshake).await??;
    remote.certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
    Ok(Accepted { stream: Box::new(stream), remote })
}

impl Stream for Acceptor {
    type Item = io::Result<Accepted>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            // Finished handshakes come first, so that a flood of connections cannot delay them.
            while let Poll::Ready(Some(joined)) = this.handshakes.poll_join_next(cx) {
                match joined.map_err(io::Error::from).flatten() {
                    Ok(accepted) => return Poll::Ready(Some(Ok(accepted))),
                    Err(error) => tracing::debug!(%error, "a connection failed at its start"),
                }
            }
            let connection = match std::task::ready!(Pin::new(&mut this.incoming).poll_next(cx)) {
                Some(connection) => connection?,
                None => return Poll::Ready(None),
            };
            this.handshakes.spawn(accept(this.tls.clone(), this.is_on_loopback, connection));
        }
    }
}

/// Kind of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Channel {
    #[default]
    Tls,
    /// Without TLS, from an unknown account.
    Plain,
    /// Without TLS on loopback, from the server's own account or from root.
    OwnAccount,
    /// Without TLS on loopback, from the account with this id.
    OtherAccount(u32),
}

/// Returns the kind of the connection with `remote`.
#[must_use]
pub fn channel_of(remote: &Remote) -> Channel {
    remote.channel
}

/// Other end of a connection. Each request has it among its extensions.
#[derive(Clone, Debug)]
pub struct Remote {
    /// Absent if the client has already disconnected.
    pub address: Option<IpAddr>,
    /// Client certificate, verified against the fleet's authority.
    pub certificate: Option<CertificateDer<'static>>,
    channel: Channel,
    pending: PendingAnswers,
}

impl Remote {
    fn of(connection: &Connection, channel: Channel) -> Self {
        let address = connection.connect_info().remote_addr().map(|address| address.ip());
        Self { address, certificate: None, channel, pending: connection.pending_answers() }
    }

    /// Keeps the connection open, however silent, until the returned value is dropped. HTTP/1.1
    /// has no pings, and an answer may take minutes.
    #[must_use]
    pub fn await_answer(&self) -> PendingAnswer {
        self.pending.add()
    }
}

trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Connection with or without TLS.
pub struct Accepted {
    stream: Box<dyn Transport>,
    remote: Remote,
}

impl Connected for Accepted {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Remote {
        self.remote.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
