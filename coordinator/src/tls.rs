//! Names and certificates with which a coordinator answers clients.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use fleetune_proto::tls::{HostCertificate, HostName};
use nix::ifaddrs::getifaddrs;

/// Settings of TLS, for a coordinator that other machines can reach.
#[derive(Clone, Debug, Default)]
pub struct TlsSettings {
    /// Names for the fleet's certificate, besides the machine's own names and addresses.
    pub names: Vec<HostName>,
    /// Certificate for clients that ask for one of its host names.
    pub certificate: Option<HostCertificate>,
}

impl TlsSettings {
    /// Returns the names of the fleet's certificate, for a coordinator that listens on `listen`.
    pub(crate) fn all_names(&self, listen: IpAddr) -> Vec<HostName> {
        let own = machine_names(listen).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list the names of this machine; give them by --tls-name");
            Vec::new()
        });
        let names: BTreeSet<_> = own.into_iter().chain(self.names.iter().cloned()).collect();
        names.into_iter().collect()
    }

    /// Logs a warning if clients will refuse the lab's certificate. The fleet works without it.
    pub(crate) fn warn_if_out_of_date(&self) {
        if let Some(certificate) = self.certificate.as_ref().filter(|it| it.is_out_of_date()) {
            let names = certificate.names().join(", ");
            tracing::warn!("the certificate for {names} has expired or is not valid yet; renew it");
        }
    }
}

/// Returns the host names of this machine, and its addresses that lead to `listen`.
fn machine_names(listen: IpAddr) -> io::Result<Vec<HostName>> {
    let host = hostname::get()?.to_string_lossy().into_owned();
    let short = host.split('.').next().unwrap_or_default();
    // No client can ask for a name that DNS does not allow.
    let names = ["localhost", &host, short].into_iter().filter_map(|name| name.parse().ok());
    if !listen.is_unspecified() {
        return Ok(names.chain([listen.into()]).collect());
    }
    let addresses = getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or_else(|| {
            address.as_sockaddr_in6().filter(|_| listen.is_ipv6()).map(|v6| v6.ip().into())
        })
    });
    Ok(names.chain(addresses.map(HostName::from)).collect())
}
