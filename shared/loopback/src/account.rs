//! Account of this process, and that at the other end of a connection.

use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::sync::OnceLock;
use std::{env, fs, io};

use tokio::net::TcpStream;

use crate::socket_owner::{listener_owner, socket_owner};

const ROOT: u32 = 0;

/// Account at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Account {
    /// That of this process, or root.
    Own,
    /// Another account of this machine, by its id.
    Other(u32),
    /// The other end is on another machine, its program has closed it, or the system cannot tell.
    Unknown,
}

/// Returns the name of this process's user from the environment; empty if it is not set.
#[must_use]
pub fn own_user() -> String {
    let named = |key| env::var(key).ok().filter(|name| !name.is_empty());
    named("USER").or_else(|| named("LOGNAME")).unwrap_or_default()
}

/// Returns the account that the system names for a connection of this process, if it names one.
/// The answer is kept, so that all parts of a process agree.
fn own_account() -> Option<u32> {
    static ACCOUNT: OnceLock<Option<u32>> = OnceLock::new();
    let ask = || -> io::Result<Option<u32>> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let stream = std::net::TcpStream::connect(listener.local_addr()?)?;
        match socket_owner(stream.local_addr()?, stream.peer_addr()?)? {
            Some(account) if stands_for_others(account)? => Ok(None),
            account => Ok(account),
        }
    };
    // A system that lacks or forbids the query answers with an error. Listeners then demand tokens.
    *ACCOUNT.get_or_init(|| ask().ok().flatten())
}

/// Returns whether the kernel also gives this id to other accounts. In a user namespace, all accounts
/// that it does not map have the overflow id.
fn stands_for_others(account: u32) -> io::Result<bool> {
    if fs::read_to_string("/proc/sys/kernel/overflowuid")?.trim() != account.to_string() {
        return Ok(false);
    }
    let map = fs::read_to_string("/proc/self/uid_map")?;
    Ok(!map.split_whitespace().eq(["0", "0", "4294967295"]))
}

/// Returns whether this system tells who owns a connection.
#[must_use]
pub fn can_tell_accounts() -> bool {
    own_account().is_some()
}

/// Returns whether a listener on this address serves its own account without a token.
#[must_use]
pub fn admits_own_account(address: IpAddr) -> bool {
    address.is_loopback() && can_tell_accounts()
}

/// Returns the account at the other end of a connection.
///
/// # Errors
/// The connection has ended, or the query has failed, as it does without a free file descriptor.
/// Close the connection then, so that its client tries again.
pub fn account_of(stream: &TcpStream) -> io::Result<Account> {
    let Some(own) = own_account() else { return Ok(Account::Unknown) };
    let owner = socket_owner(stream.peer_addr()?, stream.local_addr()?)?;
    // After a reset, a socket of another program could have taken the same two addresses.
    stream.peer_addr()?;
    Ok(match owner {
        Some(owner) if is_trusted(owner, own) => Account::Own,
        Some(owner) => Account::Other(owner),
        None => Account::Unknown,
    })
}

/// Returns whether the other end of a connection belongs to this process's account or to root.
///
/// # Errors
/// As [`account_of`].
pub fn is_own_account(stream: &TcpStream) -> io::Result<bool> {
    Ok(account_of(stream)? == Account::Own)
}

/// Returns whether a client may send its data without TLS to the server that it has connected to.
/// On loopback, the server must be of the client's account or of root. Root may use any, such as
/// that of a service.
///
/// # Errors
/// As [`account_of`].
pub fn may_trust_server(stream: &TcpStream) -> io::Result<bool> {
    let server = stream.peer_addr()?;
    let is_checked = |own: &u32| *own != ROOT && server.ip().to_canonical().is_loopback();
    let Some(own) = own_account().filter(is_checked) else { return Ok(true) };
    // A connection has no owner until it is accepted, and its listener may have closed since.
    let owner = match listener_owner(server)? {
        Some(owner) => Some(owner),
        None => socket_owner(server, stream.local_addr()?)?,
    };
    Ok(is_trusted(owner.ok_or(io::ErrorKind::ConnectionRefused)?, own))
}

fn is_trusted(account: u32, own: u32) -> bool {
    account == own || account == ROOT
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write;
    use std::net::Shutdown;

    use super::*;

    /// Returns the client's and the server's end of a connection to `host`.
    async fn connection(listen: &str, host: &str) -> (std::net::TcpStream, TcpStream) {
        let listener = tokio::net::TcpListener::bind((listen, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = std::net::TcpStream::connect((host, port)).unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn a_connection_of_this_process_is_its_own() {
        for (listen, host) in [("127.0.0.1", "127.0.0.1"), ("0.0.0.0", "127.0.0.2")] {
            let (client, server) = connection(listen, host).await;
            assert!(is_own_account(&server).unwrap(), "{host}");
            // `nc` ends its request so.
            client.shutdown(Shutdown::Write).unwrap();
            assert!(is_own_account(&server).unwrap(), "{host}");
        }
    }

    #[tokio::test]
    #[ignore = "needs IPv6"]
    async fn a_connection_of_ipv6_is_its_own_too() {
        // Java connects to an IPv4 address by the second kind.
        for (listen, host) in [("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")] {
            let (_client, server) = connection(listen, host).await;
            assert!(is_own_account(&server).unwrap(), "{host}");
        }
    }

    /// The kernel names root as the owner of a closed socket, whose request can still be read.
    #[tokio::test]
    async fn a_closed_connection_belongs_to_nobody() {
        let (mut client, server) = connection("127.0.0.1", "127.0.0.1").await;
        client.write_all(b"POST /api/jobs/1/cancel HTTP/1.1\r\n\r\n").unwrap();
        drop(client);
        assert!(!is_own_account(&server).unwrap());
    }

    /// The kernel answers with a listener of the port if it has no connection of these addresses.
    #[test]
    fn a_listener_does_not_stand_in_for_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let owner = socket_owner(listener.local_addr().unwrap(), "127.0.0.1:9".parse().unwrap());
        assert_eq!(owner.unwrap(), None);
    }

    #[test]
    fn a_listener_is_found_by_any_of_its_addresses_until_it_closes() {
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        let address = (Ipv4Addr::new(127, 0, 0, 77), listener.local_addr().unwrap().port()).into();
        assert_eq!(listener_owner(address).unwrap(), own_account());
        drop(listener);
        assert_eq!(listener_owner(address).unwrap(), None);
    }

    #[test]
    fn only_loopback_admits_its_own_account() {
        assert!(admits_own_account(Ipv4Addr::LOCALHOST.into()));
        assert!(!admits_own_account(Ipv4Addr::UNSPECIFIED.into()));
    }
}
