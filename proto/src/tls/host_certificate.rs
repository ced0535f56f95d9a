//! Certificate that a lab brings for the coordinator's host name, from an authority that browsers
//! already trust.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys};
use thiserror::Error;
use webpki::{EndEntityCert, KeyUsage};

use super::COORDINATOR;

/// Maximum size of a file with a certificate chain or a key.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

/// Error in the file of a certificate or its key.
#[derive(Debug, Error)]
#[error("{}: {why}", path.display())]
pub struct HostCertificateError {
    path: PathBuf,
    why: String,
}

/// Certificate chain and private key for one or more host names.
#[derive(Clone, Debug)]
pub struct HostCertificate {
    pub(super) key: Arc<CertifiedKey>,
    names: Vec<String>,
}

impl HostCertificate {
    /// Reads two PEM files: the server's certificate followed by its intermediates, and its key.
    ///
    /// # Errors
    /// A file cannot be read or holds something else, the key belongs to another certificate, or
    /// the certificate has no host name.
    pub fn read(chain_path: &Path, key_path: &Path) -> Result<Self, HostCertificateError> {
        let in_file = |path: &Path| {
            let path = path.to_owned();
            move |why| HostCertificateError { path, why }
        };
        let chain = read(chain_path).and_then(|text| chain_in(&text));
        let (chain, names) = chain.map_err(in_file(chain_path))?;
        let key = read(key_path).and_then(|text| key_in(&text)).map_err(in_file(key_path))?;
        let key = CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider());
        let explain = |error| match error {
            Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                format!("not the key of the first certificate in {}", chain_path.display())
            }
            _ => "unusable key; expected RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519".into(),
        };
        Ok(Self { key: Arc::new(key.map_err(explain).map_err(in_file(key_path))?), names })
    }

    /// Returns the host names in the certificate, which may begin with `*.`.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns whether the present time is outside the certificate's period of validity.
    #[must_use]
    pub fn is_out_of_date(&self) -> bool {
        use webpki::Error::{CertExpired, CertNotValidYet, InvalidCertValidity};
        // The period is checked before the issuer, so no authority is needed.
        self.leaf().is_some_and(|leaf| {
            let (now, usage) = (UnixTime::now(), KeyUsage::server_auth());
            let verified = leaf.verify_for_usage(&[], &[], &[], now, usage, None, None);
            matches!(
                verified,
                Err(CertExpired { .. } | CertNotValidYet { .. } | InvalidCertValidity)
            )
        })
    }

    /// Returns whether a client that asks for `name` gets this certificate. Agents and commands
    /// never do, since they know only the fleet's authority.
    pub(super) fn answers_to(&self, name: &str) -> bool {
        let (Some(leaf), Ok(server)) = (self.leaf(), ServerName::try_from(name)) else {
            return false;
        };
        name != COORDINATOR && leaf.verify_is_valid_for_subject_name(&server).is_ok()
    }

    fn leaf(&self) -> Option<EndEntityCert<'_>> {
        EndEntityCert::try_from(self.key.cert.first()?).ok()
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    let read = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut text));
    if read.map_err(|error| error.to_string())? as u64 > FILE_BYTES_MAX {
        return Err("larger than 1 MiB; expected a certificate or a key as PEM".into());
    }
    Ok(text)
}

/// Returns the certificates in a PEM file, and the host names of the first.
fn chain_in(text: &[u8]) -> Result<(Vec<CertificateDer<'static>>, Vec<String>), String> {
    let chain = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|error| format!("damaged PEM: {error}"))?;
    let first = chain.first().ok_or("no certificate; expected PEM with `BEGIN CERTIFICATE`")?;
    let leaf = EndEntityCert::try_from(first)
        .map_err(|error| format!("the first certificate is not valid X.509 v3 ({error})"))?;
    let names: Vec<_> = leaf.valid_dns_names().map(str::to_owned).collect();
    if names.is_empty() {
        return Err("the first certificate has no host name among its subject alternative names; \
                    the server's certificate must come before those of authorities"
            .into());
    }
    Ok((chain, names))
}

fn key_in(text: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    if String::from_utf8_lossy(text).contains("ENCRYPTED") {
        return Err("the key has a password; remove it with `openssl pkey`".into());
    }
    PrivateKeyDer::from_pem_slice(text).map_err(|error| match error {
        pem::Error::NoItemsFound => "no key; expected PEM with `BEGIN PRIVATE KEY`".into(),
        // The other errors quote the file, which is a secret.
        _ => "damaged PEM".into(),
    })
}
