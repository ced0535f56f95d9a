//! Local addresses that no other test gets.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use tokio::net::TcpSocket;

/// Returns a loopback address whose port stays reserved until this process ends.
///
/// A socket is bound to the port and never listens. Linux then picks the port for nobody else, but
/// lets a server with `SO_REUSEADDR` listen on it, also after a restart.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn reserved_address() -> String {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("an option of sockets");
    // A coordinator with TLS listens on all interfaces.
    socket.bind((Ipv4Addr::UNSPECIFIED, 0).into()).expect("a free port");
    let port = socket.local_addr().expect("its address").port();
    Box::leak(Box::new(socket));
    format!("127.0.0.1:{port}")
}

/// Returns a URL at which nothing listens.
#[must_use]
pub fn unreachable_url() -> String {
    static ADDRESS: LazyLock<String> = LazyLock::new(reserved_address);
    format!("http://{}", *ADDRESS)
}
