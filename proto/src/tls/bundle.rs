//! Authorities for programs that verify a coordinator in the usual way, by a CA bundle and a host
//! name.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pem::{EncodeConfig, LineEnding, Pem};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, ClientConfig, RootCertStore};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::Uri;

use super::authority::AUTHORITY_NAME;
use super::verifier::PinnedAuthority;
use super::{COORDINATOR, Fingerprint};

/// Time to connect and to complete a handshake.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// Error in making or checking a [`Bundle`].
#[derive(Debug, Error)]
pub enum BundleError {
    #[error("cannot read the system's certificate authorities: {0}")]
    System(String),
    #[error("cannot verify the certificate of {url}: {source}")]
    Handshake { url: String, source: io::Error },
    #[error("the coordinator's certificate does not contain the name {0}")]
    Name(String),
}

/// Certificate authorities: that of one fleet, and those of the system.
#[derive(Debug)]
pub struct Bundle(Vec<CertificateDer<'static>>);

impl Bundle {
    /// Gets the authority with this fingerprint from the coordinator at `url`, and adds those of
    /// the system.
    ///
    /// # Errors
    /// The coordinator does not answer or belongs to another fleet, or none of the system's
    /// authorities can be read.
    pub async fn fetch(url: &str, fingerprint: Fingerprint) -> Result<Self, BundleError> {
        let pinned = Arc::new(PinnedAuthority::new(fingerprint));
        let chain = handshake(url, Some(COORDINATOR), pinned).await?;
        let fleet = chain.into_iter().filter(|der| Fingerprint::of(der) == fingerprint);
        let system = rustls_native_certs::load_native_certs();
        if let ([], [error, ..]) = (&system.certs[..], &system.errors[..]) {
            return Err(BundleError::System(error.to_string()));
        }
        // SSL_CERT_FILE may name an earlier bundle, whose fleet must not stay trusted.
        let name = AUTHORITY_NAME.as_bytes();
        let is_public = |der: &CertificateDer<'_>| !der.windows(name.len()).any(|it| it == name);
        Ok(Self(fleet.chain(system.certs.into_iter().filter(is_public)).collect()))
    }

    /// Connects to `url` as a program with this bundle does.
    ///
    /// # Errors
    /// The program would refuse the server.
    pub async fn verify(&self, url: &str) -> Result<(), BundleError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.0.iter().cloned());
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build();
        let verifier = verifier.map_err(|error| BundleError::System(error.to_string()))?;
        handshake(url, None, verifier).await.map(drop)
    }

    /// Returns the bundle as PEM.
    #[must_use]
    pub fn to_pem(&self) -> String {
        let blocks: Vec<_> = self.0.iter().map(|der| Pem::new("CERTIFICATE", &der[..])).collect();
        pem::encode_many_config(&blocks, EncodeConfig::new().set_line_ending(LineEnding::LF))
    }
}

/// Returns whether a coordinator with this authority answers at `url` now. It gets no secret.
pub async fn has_authority(url: &str, fingerprint: Fingerprint) -> bool {
    handshake(url, Some(COORDINATOR), Arc::new(PinnedAuthority::new(fingerprint))).await.is_ok()
}

/// Returns the verified certificate chain of the server at `url`. Asks for `name`, or else for the
/// URL's host.
async fn handshake(
    url: &str,
    name: Option<&str>,
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<Vec<CertificateDer<'static>>, BundleError> {
    let failed = |source| BundleError::Handshake { url: url.into(), source };
    let uri: Uri = url.parse().map_err(|error| failed(io::Error::other(error)))?;
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let connect = async {
        let name = ServerName::try_from(name.unwrap_or(host)).map_err(io::Error::other)?;
        let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(443))).await?;
        let stream = TlsConnector::from(Arc::new(config)).connect(name.to_owned(), stream).await?;
        Ok(stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec())
    };
    let chain = tokio::time::timeout(CONNECT_WITHIN, connect).await;
    chain.map_err(io::Error::from).flatten().map_err(|error| {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(
                NotValidForName | NotValidForNameContext { .. },
            )) => BundleError::Name(host.into()),
            _ => failed(error),
        }
    })
}
