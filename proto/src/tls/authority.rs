//! Certificate authority of a fleet, and the keys of agents.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use fleetune_blobs::AtomicFile;
use fleetune_shared::AgentName;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType,
    SignatureAlgorithm,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use thiserror::Error;
use tonic::transport::{Certificate, Identity, ServerTlsConfig};

use super::{AGENT, COORDINATOR, Credentials, Fingerprint, HostName, Proof};
use crate::members::MemberId;

/// Validity of an agent's certificate.
pub const AGENT_CERTIFICATE: Duration = Duration::from_secs(24 * 3600);
/// Start of the validity before the time of issue, for clocks that were set back.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(3600);
/// Time for a TLS handshake.
pub const HANDSHAKE: Duration = Duration::from_secs(10);
/// Common name of the authority of every fleet.
pub(super) const AUTHORITY_NAME: &str = "Fleetune certificate authority";
/// Start of the URI in a certificate that contains the agent's name.
const AGENT_URI: &str = "fleetune:agent:";
/// Start of the URI that contains the id of the agent's admission.
const ADMISSION_URI: &str = "fleetune:admission:";
/// Start of the URI that contains the id of a coordinator.
const MEMBER_URI: &str = "fleetune:member:";
/// Files of the authority in a coordinator's folder.
const KEY_FILE: &str = "authority.key";
const CERTIFICATE_FILE: &str = "authority.pem";

/// Error of a certificate authority.
#[derive(Debug, Error)]
pub enum TlsError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}: not a certificate", .0.display())]
    Certificate(PathBuf),
    #[error("cannot issue a certificate: {0}")]
    Issue(#[from] rcgen::Error),
    #[error("cannot use the certificate: {0}")]
    Use(#[from] rustls::Error),
}

/// Certificate authority of a fleet.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The authority's certificate as PEM.
    pem: String,
    der: CertificateDer<'static>,
    fingerprint: Fingerprint,
    is_new: bool,
}

/// Hides the private key.
impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Authority").field(&self.fingerprint).finish()
    }
}

impl Authority {
    /// Reads the authority from `folder`. Creates it if there is none.
    ///
    /// # Errors
    /// A file cannot be read or written, or is damaged.
    pub fn open(folder: &Path) -> Result<Self, TlsError> {
        let (key_path, pem_path) = (folder.join(KEY_FILE), folder.join(CERTIFICATE_FILE));
        let io = |path: &Path| {
            let path = path.to_owned();
            move |source| TlsError::Io { path, source }
        };
        let (key, is_new) = match fs::read_to_string(&key_path) {
            Ok(text) => (KeyPair::from_pem(&text)?, false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
                let pem = authority_params().self_signed(&key)?.pem();
                Self::install(folder, &pem, &key.serialize_pem())?;
                (key, true)
            }
            Err(error) => return Err(io(&key_path)(error)),
        };
        let pem = fs::read_to_string(&pem_path).map_err(io(&pem_path))?;
        let der = CertificateDer::from_pem_slice(pem.as_bytes());
        let der = der.map_err(|_| TlsError::Certificate(pem_path))?;
        let issuer = Issuer::new(authority_params(), key);
        Ok(Self { issuer, fingerprint: Fingerprint::of(&der), pem, der, is_new })
    }

    /// Writes an authority to `folder`, from the two parts of [`Self::export`].
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn install(folder: &Path, certificate: &str, key: &str) -> Result<(), TlsError> {
        // The key appears last, and whole: without it, both files are created again.
        [(CERTIFICATE_FILE, certificate), (KEY_FILE, key)].into_iter().try_for_each(
            |(name, pem)| {
                let path = folder.join(name);
                let written = AtomicFile::new(&path).private().synced().write(pem);
                let synced = written.and_then(|()| File::open(folder)?.sync_all());
                synced.map_err(|source| TlsError::Io { path, source })
            },
        )
    }

    /// Returns the certificate and the private key as PEM. The key gives control of the fleet.
    #[must_use]
    pub fn export(&self) -> (String, String) {
        (self.pem.clone(), self.issuer.key().serialize_pem())
    }

    /// Issues the credentials with which a coordinator connects to the other members.
    ///
    /// # Errors
    /// The certificate cannot be issued.
    pub fn certify_member(&self, member: MemberId) -> Result<Credentials, TlsError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        params.subject_alt_names.push(SanType::URI(format!("{MEMBER_URI}{member}").try_into()?));
        params.distinguished_name = name(&member.to_string());
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let chain = params.signed_by(&key, &self.issuer)?.pem() + &self.pem;
        let proof = Proof::Certificate { chain, key: key.serialize_pem() };
        Ok(Credentials { authority: self.fingerprint, proof })
    }

    /// Returns whether [`Self::open`] has just created the authority.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Returns the fingerprint by which clients recognise the fleet.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// Returns the authority's certificate.
    pub(super) fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    /// Issues a certificate with a new key for a coordinator that also has these names.
    pub(super) fn certify_coordinator(
        &self,
        names: &[HostName],
    ) -> Result<(rcgen::Certificate, KeyPair), TlsError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let names = names.iter().map(ToString::to_string);
        let names: Vec<_> = std::iter::once(COORDINATOR.to_owned()).chain(names).collect();
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = name(COORDINATOR);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // RFC 5280 4.2.1.1 requires it, and Python checks that since 3.13.
        params.use_authority_key_identifier_extension = true;
        Ok((params.signed_by(&key, &self.issuer)?, key))
    }

    /// Issues a certificate for an agent, valid for [`AGENT_CERTIFICATE`]. `public_key` is the
    /// uncompressed point of a P-256 key. Returns the certificate chain as PEM.
    ///
    /// # Errors
    /// The certificate cannot be issued.
    pub fn certify(
        &self,
        agent: &AgentName,
        public_key: &[u8],
        now: SystemTime,
    ) -> Result<String, TlsError> {
        self.certify_admission(agent, None, public_key, now)
    }

    /// Issues a certificate as [`Self::certify`] does, with the id of the agent's admission.
    ///
    /// # Errors
    /// The certificate cannot be issued.
    pub fn certify_admission(
        &self,
        agent: &AgentName,
        admission: Option<&str>,
        public_key: &[u8],
        now: SystemTime,
    ) -> Result<String, TlsError> {
        let mut params = CertificateParams::new([AGENT.to_owned()])?;
        if let Some(id) = admission {
            params.subject_alt_names.push(SanType::URI(format!("{ADMISSION_URI}{id}").try_into()?));
        }
        let uri = format!("{AGENT_URI}{agent}").try_into()?;
        params.subject_alt_names.push(SanType::URI(uri));
        params.distinguished_name = name(agent.as_str());
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        params.not_before = (now - CLOCK_TOLERANCE).into();
        params.not_after = (now + AGENT_CERTIFICATE).into();
        let certificate = params.signed_by(&AgentPublicKey(public_key), &self.issuer)?.pem();
        Ok(format!("{certificate}{}", self.pem))
    }
}

/// Returns the parameters of the authority's certificate. The issuer of other certificates must
/// have the same name.
fn authority_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(AUTHORITY_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    params
}

fn name(common: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common);
    name
}

pub(super) fn server(identity: Identity, authority: &str) -> ServerTlsConfig {
    ServerTlsConfig::new()
        .identity(identity)
        .client_ca_root(Certificate::from_pem(authority))
        .timeout(HANDSHAKE)
}

/// Public key of an agent: the uncompressed point of a P-256 key.
struct AgentPublicKey<'a>(&'a [u8]);

impl PublicKeyData for AgentPublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// Private key of an agent's certificate. It never leaves the agent.
pub struct AgentKey(KeyPair);

impl AgentKey {
    /// Creates a key.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn generate() -> Result<Self, TlsError> {
        Ok(Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Returns the public key for [`Authority::certify`].
    #[must_use]
    pub fn public(&self) -> Vec<u8> {
        self.0.der_bytes().to_vec()
    }

    /// Returns the private key as PEM.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }
}

/// Returns the TLS settings of an agent's server. Only clients with a certificate of the same fleet
/// can connect. `chain` is the agent's own certificate chain as PEM.
#[must_use]
pub fn agent_server_config(chain: &str, key: &str) -> ServerTlsConfig {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    // The authority is the last certificate of the chain.
    let authority = chain.rfind(BEGIN).map_or("", |at| &chain[at..]);
    server(Identity::from_pem(chain, key), authority)
}

/// Returns the agent's name in a verified client certificate.
#[must_use]
pub fn agent_of(certificate: &CertificateDer<'_>) -> Option<AgentName> {
    uri_in(certificate, AGENT_URI)?.parse().ok()
}

/// Returns the id of the admission that a verified client certificate was issued for. Certificates
/// of release 1ada988 have none.
#[must_use]
pub fn admission_of(certificate: &CertificateDer<'_>) -> Option<String> {
    uri_in(certificate, ADMISSION_URI)
}

/// Returns the coordinator's id in a verified client certificate.
#[must_use]
pub fn member_of(certificate: &CertificateDer<'_>) -> Option<MemberId> {
    uri_in(certificate, MEMBER_URI)?.parse().ok()
}

fn uri_in(certificate: &CertificateDer<'_>, prefix: &str) -> Option<String> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    certificate.valid_uri_names().find_map(|uri| Some(uri.strip_prefix(prefix)?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_keeps_its_fingerprint_and_its_key_is_private() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().unwrap();
        let first = Authority::open(folder.path()).unwrap();
        let again = Authority::open(folder.path()).unwrap();
        assert_eq!(first.fingerprint(), again.fingerprint());
        let mode = fs::metadata(folder.path().join("authority.key")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn an_interrupted_creation_leaves_no_key_and_is_repeated() {
        let folder = tempfile::tempdir().unwrap();
        let key = folder.path().join(KEY_FILE);
        let unfinished = AtomicFile::leftover_of(&key);
        // A folder in this place makes the write of the key fail.
        fs::create_dir(&unfinished).unwrap();
        assert!(Authority::open(folder.path()).is_err() && !key.exists());
        fs::remove_dir(&unfinished).unwrap();
        fs::write(&unfinished, "-----BEGIN").unwrap();
        assert!(Authority::open(folder.path()).unwrap().is_new() && !unfinished.exists());
    }

    #[test]
    fn a_certificate_names_its_agent() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(folder.path()).unwrap();
        let key = AgentKey::generate().unwrap();
        for name in ["bench-3", "a_b.c-"] {
            let agent: AgentName = name.parse().unwrap();
            let chain = authority.certify(&agent, &key.public(), SystemTime::now()).unwrap();
            let der = CertificateDer::from_pem_slice(chain.as_bytes()).unwrap();
            assert_eq!((agent_of(&der), member_of(&der)), (Some(agent), None));
        }
        let der = CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap();
        assert_eq!(agent_of(&der), None);
    }
}
