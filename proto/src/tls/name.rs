//! Name under which clients reach a coordinator.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use rustls::pki_types::DnsName;
use thiserror::Error;

/// Error for text that cannot be a name in a certificate.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("expected a host name or an IP address without a port, such as gpu-box.example.org")]
pub struct HostNameError;

/// Host name in lower case, or IP address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostName(String);

impl From<IpAddr> for HostName {
    fn from(address: IpAddr) -> Self {
        Self(address.to_string())
    }
}

impl FromStr for HostName {
    type Err = HostNameError;

    fn from_str(text: &str) -> Result<Self, HostNameError> {
        let unbracketed = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
        if let Ok(address) = unbracketed.unwrap_or(text).parse::<IpAddr>() {
            return Ok(address.into());
        }
        let name = DnsName::try_from(text).map_err(|_| HostNameError)?;
        Ok(Self(name.as_ref().trim_end_matches('.').to_ascii_lowercase()))
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
