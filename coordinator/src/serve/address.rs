//! Address at which other coordinators and their clients reach this one.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use fleetune_loopback::admits_own_account;
use fleetune_proto::client::host_and_port;
use fleetune_proto::tls::HostName;
use tokio::net::{UdpSocket, lookup_host};

use super::error::Fault;
use crate::Settings;
use crate::cluster::check_address;

/// Returns `HOST:PORT` of an address that may be a URL, or of the first in a list.
fn first_host_and_port(addresses: &str) -> &str {
    host_and_port(addresses.split_once(',').map_or(addresses, |(first, _)| first))
}

/// Returns the URL of a coordinator that listens on `bound`: the one of `--advertise`, of a single
/// network, of its record, or of its route to the fleet that it joins. It is empty for a founder
/// on all networks, which learns it from the first node that joins.
pub(super) async fn own_address(
    settings: &Settings,
    bound: SocketAddr,
    recorded: Option<&str>,
) -> Result<String, Fault> {
    let scheme = if admits_own_account(bound.ip()) { "http://" } else { "https://" };
    let recorded = recorded.and_then(|url| url.strip_prefix(scheme)?.rsplit_once(':'));
    let address = match (&settings.advertise, recorded, &settings.join) {
        (Some(advertised), ..) => {
            let url = format!("{scheme}{}", first_host_and_port(advertised));
            return Ok(check_address(&url, scheme).map(|()| url)?);
        }
        _ if !bound.ip().is_unspecified() => bound.to_string(),
        (None, Some((host, _)), _) => format!("{host}:{}", bound.port()),
        (None, None, Some(join)) => {
            let routed = route_to(first_host_and_port(&join.address), bound).await;
            let failed = |error: io::Error| Fault::Join {
                address: join.address.clone(),
                why: format!("{error}; expected HOST:PORT of a coordinator, such as gpu-box:7070"),
            };
            SocketAddr::new(routed.map_err(failed)?, bound.port()).to_string()
        }
        (None, None, None) => return Ok(String::new()),
    };
    Ok(format!("{scheme}{address}"))
}

/// Returns this machine's address on its route to another. Sends no packet.
async fn route_to(other: &str, bound: SocketAddr) -> io::Result<IpAddr> {
    let other = lookup_host(other).await?.min_by_key(|it| it.is_ipv4() != bound.is_ipv4());
    let other = other.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let any: IpAddr =
        if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(other).await?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the host of `--advertise`, for the coordinator's certificate.
pub(super) fn advertised_name(settings: &Settings) -> Option<HostName> {
    let (host, _) = first_host_and_port(settings.advertise.as_ref()?).rsplit_once(':')?;
    host.trim_matches(['[', ']']).parse().ok()
}
