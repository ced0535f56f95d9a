//! TLS of a fleet.
//!
//! ```text
//!   coordinator ── Authority ──▶ its own certificates, those of agents (24 hours)
//!   client ── Fingerprint of the authority ──▶ accepts only servers of the same fleet
//! ```
//!
//! A fleet has its own certificate authority. Clients do not compare host names: they accept a
//! server if the authority whose fingerprint they know issued its certificate. Addresses can
//! therefore change, and port forwarding works. Other programs do compare them: they get a [`Bundle`],
//! or the lab brings a [`HostCertificate`].

pub mod acceptor;
pub(crate) mod authority;
pub mod bundle;
mod fingerprint;
pub(crate) mod host_certificate;
mod member;
mod name;
mod token;
mod verifier;

use std::sync::Arc;

use fleetune_shared::AgentName;
use tonic::transport::{ClientTlsConfig, Identity};

pub use acceptor::{Accepted, Acceptor, Remote, ServerTls};
pub use authority::{
    AGENT_CERTIFICATE, AgentKey, Authority, TlsError, admission_of, agent_of, agent_server_config,
    member_of,
};
pub use bundle::{Bundle, BundleError};
pub use fingerprint::Fingerprint;
pub use host_certificate::{HostCertificate, HostCertificateError};
pub use member::member_channel;
pub use name::{HostName, HostNameError};
pub use token::{Token, TokenError, TokenKind, hash_secret};

use verifier::PinnedAuthority;

/// Name in the coordinator's certificate that agents and commands ask for.
const COORDINATOR: &str = "coordinator.fleet";
/// Name in the certificates of all agents, with which they serve blobs to each other.
const AGENT: &str = "agent.fleet";

/// Proof of a client's identity.
#[derive(Clone)]
pub enum Proof {
    /// None: a request for a certificate brings its own proof.
    None,
    /// Secret of a user's token.
    Secret(String),
    /// Certificate chain and private key of an agent or a coordinator, both as PEM.
    Certificate { chain: String, key: String },
}

/// Credentials of a client in a fleet with TLS.
#[derive(Clone)]
pub struct Credentials {
    /// Certificate authority of the fleet.
    pub authority: Fingerprint,
    pub proof: Proof,
}

/// Hides secrets.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("authority", &self.authority).finish_non_exhaustive()
    }
}

/// Kind of server that a client connects to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServerKind {
    Coordinator,
    /// This agent, or any agent of the fleet.
    Agent(Option<AgentName>),
}

impl Credentials {
    /// Returns the TLS settings of a client, and the verifier of the server's certificate.
    pub(crate) fn client_config(
        &self,
        server: ServerKind,
    ) -> (ClientTlsConfig, Arc<PinnedAuthority>) {
        let (name, agent) = match server {
            ServerKind::Coordinator => (COORDINATOR, None),
            ServerKind::Agent(agent) => (AGENT, agent),
        };
        let mut config = ClientTlsConfig::new().domain_name(name);
        if let Proof::Certificate { chain, key } = &self.proof {
            config = config.identity(Identity::from_pem(chain, key));
        }
        (config, Arc::new(PinnedAuthority::new(self.authority).only_for(agent)))
    }
}
