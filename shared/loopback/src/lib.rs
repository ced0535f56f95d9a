//! Whether a request on loopback comes from the listener's own account.
//!
//! Every account of a machine can connect to a port of loopback. The coordinator, `serve`, a loop's
//! gateway and an agent's cache therefore ask the system who owns the other end of a connection.
//! The headers then show whether that program acts for somebody else. A client without a token
//! asks for the account of its server in the same way.

mod account;
mod headers;
#[cfg_attr(target_os = "linux", path = "socket_owner/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "socket_owner/unknown.rs")]
mod socket_owner;

pub use account::{
    Account, account_of, admits_own_account, can_tell_accounts, is_own_account, may_trust_server,
    own_user,
};
pub use headers::{PROXY_HEADERS, host_of, is_direct, is_proxied, names_loopback};
