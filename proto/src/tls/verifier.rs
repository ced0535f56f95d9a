//! Verification of a server by the fingerprint of its certificate authority.

use std::sync::Arc;

use fleetune_shared::AgentName;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::{Fingerprint, agent_of};

/// Verifier that trusts one certificate authority, which the server sends with its certificate.
#[derive(Debug)]
pub(crate) struct PinnedAuthority {
    fingerprint: Fingerprint,
    provider: Arc<CryptoProvider>,
    /// The only agent whose certificate it accepts, if the server must be a certain one.
    agent: Option<AgentName>,
}

impl PinnedAuthority {
    pub(super) fn new(fingerprint: Fingerprint) -> Self {
        Self { fingerprint, provider: Arc::new(aws_lc_rs::default_provider()), agent: None }
    }

    pub(super) fn only_for(self, agent: Option<AgentName>) -> Self {
        Self { agent, ..self }
    }
}

impl ServerCertVerifier for PinnedAuthority {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.agent.is_some() && agent_of(end_entity) != self.agent {
            return Err(Error::InvalidCertificate(CertificateError::NotValidForName));
        }
        let is_pinned = |der: &&CertificateDer<'_>| Fingerprint::of(der) == self.fingerprint;
        let authority = intermediates.iter().find(is_pinned);
        let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let mut roots = RootCertStore::empty();
        roots.add(authority.ok_or(unknown)?.clone().into_owned())?;
        let provider = Arc::clone(&self.provider);
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .map_err(|error| Error::General(error.to_string()))?
            .verify_server_cert(end_entity, &[], server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::tls::AGENT;
    use crate::tls::authority::{AgentKey, Authority};

    #[test]
    fn another_agent_cannot_answer_for_the_one_that_is_asked_for() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(folder.path()).unwrap();
        let key = AgentKey::generate().unwrap().public();
        let chain = authority.certify(&"one".parse().unwrap(), &key, SystemTime::now()).unwrap();
        let chain =
            Vec::from_iter(CertificateDer::pem_slice_iter(chain.as_bytes()).map(Result::unwrap));
        let accepts = |agent: Option<&str>| {
            let verifier = PinnedAuthority::new(authority.fingerprint())
                .only_for(agent.map(|it| it.parse().unwrap()));
            let name = AGENT.try_into().unwrap();
            verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now()).is_ok()
        };
        assert_eq!([None, Some("one"), Some("two")].map(accepts), [true, true, false]);
    }
}
