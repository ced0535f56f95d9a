//! Owner of a TCP socket, by `sock_diag(7)`. The kernel finds one socket by its addresses in a hash
//! table, so the time does not depend on the number of sockets.

use std::io;
use std::net::SocketAddr;

use netlink_packet_core::{NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{
    AF_INET, AF_INET6, IPPROTO_TCP, TCP_LISTEN, TCP_SYN_SENT,
};
use netlink_packet_sock_diag::inet::{
    ExtensionFlags, InetRequest, InetResponseHeader, SocketId, StateFlags,
};
use netlink_sys::Socket;

/// Cookie that matches any socket.
const ANY_COOKIE: [u8; 8] = [0xff; 8];

/// Returns the account that has opened the connected socket with these addresses. `None` if no
/// program on this machine has it open.
pub(crate) fn socket_owner(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    Ok(find(local, remote)?.filter(is_held).map(|socket| socket.uid))
}

/// Returns the account that listens on an address, if one does.
pub(crate) fn listener_owner(address: SocketAddr) -> io::Result<Option<u32>> {
    // No connection comes from port 0.
    let found = find(address, SocketAddr::new(address.ip(), 0))?;
    Ok(found.filter(|socket| socket.state == TCP_LISTEN).map(|socket| socket.uid))
}

/// Returns the socket that gets the packets from `remote` to `local`: a connection, or else a listener.
fn find(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<InetResponseHeader>> {
    let socket = Socket::new(libc::NETLINK_SOCK_DIAG)?;
    // A connected socket gets messages only from the kernel.
    socket.connect(&netlink_sys::SocketAddr::new(0, 0))?;
    socket.send(&request(local, remote), 0)?;
    let (reply, _) = socket.recv_from_full()?;
    let reply = NetlinkMessage::<SockDiagMessage>::deserialize(&reply).map_err(io::Error::other)?;
    match reply.payload {
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => {
            Ok(Some(found.header))
        }
        NetlinkPayload::Error(error) => match error.to_io() {
            error if error.kind() == io::ErrorKind::NotFound => Ok(None),
            error => Err(error),
        },
        _ => Err(io::Error::other("the kernel's answer about a socket is of another kind")),
    }
}

/// Returns whether a socket is one end of a connection, and a program has it open. A closed socket
/// has no inode, and may name root as its owner.
fn is_held(socket: &InetResponseHeader) -> bool {
    socket.inode != 0 && ![TCP_LISTEN, TCP_SYN_SENT].contains(&socket.state)
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let source_address = local.ip().to_canonical();
    let request = InetRequest {
        family: if source_address.is_ipv4() { AF_INET } else { AF_INET6 },
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: SocketId {
            source_port: local.port(),
            destination_port: remote.port(),
            source_address,
            destination_address: remote.ip().to_canonical(),
            interface_id: 0,
            cookie: ANY_COOKIE,
        },
    };
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST;
    let mut message = NetlinkMessage::new(header, SockDiagMessage::InetRequest(request).into());
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}
