//! Owner of a TCP socket, on a system that Fleetune cannot ask.

use std::io;
use std::net::SocketAddr;

pub(crate) fn socket_owner(_local: SocketAddr, _remote: SocketAddr) -> io::Result<Option<u32>> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn listener_owner(_address: SocketAddr) -> io::Result<Option<u32>> {
    Err(io::ErrorKind::Unsupported.into())
}
