//! Functions of earlier releases.

use tonic::transport::{Identity, ServerTlsConfig};

use super::authority::server;
use super::{Authority, TlsError};

impl Authority {
    /// Returns settings for tonic's own acceptor, which offers HTTP/2 only. Replaced by
    /// [`super::ServerTls`].
    #[doc(hidden)]
    pub fn server_config(&self) -> Result<ServerTlsConfig, TlsError> {
        let (certificate, key) = self.certify_coordinator(&[])?;
        let identity = Identity::from_pem(certificate.pem() + self.pem(), key.serialize_pem());
        Ok(server(identity, self.pem()).client_auth_optional(true))
    }
}
