//! Start and end of a gateway.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::serve::Listener;
use fleetune_loopback::{can_tell_accounts, is_own_account};
use fleetune_proto::Client;
use fleetune_shared::ScriptEnd;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::jobs::{Ending, Host, Jobs};
use crate::routes::{Service, router};

/// Running gateway. It accepts connections until it is dropped.
pub struct Gateway {
    service: Arc<Service>,
    _server: AbortOnDropHandle<io::Result<()>>,
}

/// Listener that closes the connections of other accounts, because a gateway acts with its owner's
/// login. If the system cannot tell accounts, the key alone protects that login.
struct OwnConnections(TcpListener);

impl Listener for OwnConnections {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            let (stream, address) = Listener::accept(&mut self.0).await;
            if !can_tell_accounts() || is_own_account(&stream).is_ok_and(|is_own| is_own) {
                // It fails only if the connection has ended, which the first read shows.
                let _ = stream.set_nodelay(true);
                return (stream, address);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl Gateway {
    /// Listens on a free port of loopback. `host` submits as `user`, whose runs the gateway lists;
    /// `None` stands for the user of `client`.
    ///
    /// # Errors
    /// No port can be opened.
    pub async fn start(
        client: Client,
        host: impl Host + 'static,
        user: Option<String>,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let url = format!("http://{}", listener.local_addr()?);
        let service = Arc::new(Service::new(url, Jobs::new(client, Box::new(host)), user));
        let server =
            axum::serve(OwnConnections(listener), router(Arc::clone(&service))).into_future();
        Ok(Self { service, _server: AbortOnDropHandle::new(tokio::spawn(server)) })
    }

    /// Returns the environment variables that direct the SDK to this gateway.
    #[must_use]
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        // Python prefers the lower-case name.
        let names = ["no_proxy", "NO_PROXY"];
        let exempt = names.into_iter().find_map(|name| std::env::var(name).ok());
        vec![
            ("TINKER_BASE_URL", self.service.url.clone()),
            ("TINKER_API_KEY", self.service.key.text()),
            ("TINKER_TELEMETRY", "0".into()),
            ("no_proxy", with_loopback(&exempt.unwrap_or_default())),
        ]
    }

    /// Lets jobs that end, now or later, drop the steps and saves that wait for a GPU.
    pub fn interrupt(&self) {
        self.service.jobs.interrupted.cancel();
    }

    /// Makes the last weights of each training client its job's result, and waits for that.
    pub async fn finish(&self, end: ScriptEnd) -> Vec<Ending> {
        self.service.jobs.finish_all(end).await
    }
}

/// Adds loopback to a value of `no_proxy`. The SDK would otherwise send key and data to `http_proxy`.
fn with_loopback(hosts: &str) -> String {
    match hosts {
        "" => Ipv4Addr::LOCALHOST.to_string(),
        "*" => hosts.into(),
        _ => format!("{hosts},{}", Ipv4Addr::LOCALHOST),
    }
}
