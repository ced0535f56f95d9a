//! A coordinator and agents inside this process, for `up` and `demo`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use fleetune_agent::{AgentError, ShutdownSignals, create_private_files};
use fleetune_coordinator::rules::CoordinatorRules;
use fleetune_coordinator::serve::serve_with_rules;
use fleetune_coordinator::{ServeError, Settings};
use fleetune_loopback::admits_own_account;
use fleetune_proto::Client;
use fleetune_proto::tls::Token;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::Failure;
use crate::output::Style;

use super::login_of;

/// Service in a task that runs until it is stopped.
pub(crate) struct Running<E> {
    what: &'static str,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<Result<(), E>>,
    ended: bool,
}

impl<E: std::fmt::Display> Running<E> {
    /// Waits until the service ends for any reason. Cancel-safe.
    pub(crate) async fn ended(&mut self) -> Result<(), Failure> {
        if self.ended {
            return Ok(());
        }
        let end = (&mut self.task).await;
        self.ended = true;
        match end {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(Failure::new(self.what, error.to_string())),
            Err(error) => Err(Failure::new("internal", format!("the {}: {error}", self.what))),
        }
    }

    pub(crate) async fn stop(mut self) -> Result<(), Failure> {
        drop(self.stop.take());
        self.ended().await
    }
}

/// Waits until the sender is used or dropped.
async fn signalled(receiver: oneshot::Receiver<()>) {
    let _ = receiver.await;
}

/// A coordinator in this process.
pub(crate) struct LocalCoordinator {
    address: SocketAddr,
    folder: PathBuf,
    running: Running<ServeError>,
}

impl LocalCoordinator {
    /// Starts a coordinator and waits until it accepts requests.
    pub(crate) async fn start(settings: Settings) -> Result<Self, Failure> {
        Self::start_with(settings, CoordinatorRules::default()).await
    }

    /// Does the same with rules for the stored files.
    pub(crate) async fn start_with(
        settings: Settings,
        rules: CoordinatorRules,
    ) -> Result<Self, Failure> {
        let folder = settings.data_dir.clone();
        let (stop, stopped) = oneshot::channel();
        let (up, ready) = oneshot::channel();
        let ready_sender = move |address| {
            let _ = up.send(address);
        };
        let serving =
            serve_with_rules(settings, rules, super::PREFLIGHT, ready_sender, signalled(stopped));
        let task = tokio::spawn(Box::pin(serving));
        let mut running = Running { what: "coordinator", stop: Some(stop), task, ended: false };
        match ready.await {
            Ok(address) => Ok(Self { address, folder, running }),
            Err(_) => {
                running.ended().await?;
                Err(Failure::new("internal", "the coordinator ended before it accepted requests"))
            }
        }
    }

    /// Returns the address that the coordinator listens on.
    pub(crate) fn bound(&self) -> SocketAddr {
        self.address
    }

    /// Returns the coordinator's address for clients on this machine.
    pub(crate) fn address(&self) -> String {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            address.set_ip(IpAddr::V4(Ipv4Addr::LOCALHOST));
        }
        let scheme = if admits_own_account(self.address.ip()) { "http" } else { "https" };
        format!("{scheme}://{address}")
    }

    /// Returns its data folder.
    pub(crate) fn folder(&self) -> PathBuf {
        self.folder.clone()
    }

    /// Returns a token for an agent on this machine. Not needed if its account admits it.
    pub(crate) async fn join_token(&self) -> Result<Option<Token>, Failure> {
        if admits_own_account(self.address.ip()) {
            return Ok(None);
        }
        Ok(Some(self.client()?.create_join_token(1, None).await?.0))
    }

    /// Returns a client with the rights of the coordinator's owner.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        if admits_own_account(self.address.ip()) {
            return Ok(Client::connect(&self.address())?);
        }
        let login = login_of(&self.folder)?;
        Ok(Client::connect_with(&login.address, login.credentials())?)
    }

    pub(crate) async fn ended(&mut self) -> Result<(), Failure> {
        self.running.ended().await
    }

    pub(crate) async fn stop(self) -> Result<(), Failure> {
        self.running.stop().await
    }
}

/// An agent in this process. Its trainers are child processes.
pub(crate) type LocalAgent = Running<AgentError>;

impl LocalAgent {
    pub(crate) fn start(settings: fleetune_agent::Settings) -> Self {
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(Box::pin(fleetune_agent::run(settings, signalled(stopped))));
        Self { what: "agent", stop: Some(stop), task, ended: false }
    }
}

/// Waits until this process is asked to stop: by Ctrl-C, by SIGTERM, or by SIGHUP when its terminal
/// closes.
pub(crate) async fn shutdown_signal() {
    match ShutdownSignals::catch() {
        Ok(mut signals) => _ = signals.next().await,
        Err(_) => std::future::pending().await,
    }
}

/// Prepares this process to run a coordinator or an agent: writes the log to stderr, and lets only
/// this user read new files.
pub(crate) fn init_service() {
    create_private_files();
    init_logging("info");
}

/// Writes the log to stderr. `FLEETUNE_LOG` overrides the level.
pub(crate) fn init_logging(level: &str) {
    use tracing_subscriber::EnvFilter;
    let filter = std::env::var("FLEETUNE_LOG")
        .ok()
        .and_then(|text| EnvFilter::try_new(text).ok())
        .unwrap_or_else(|| EnvFilter::new(format!("{level},sled=warn,h2=warn,hyper=warn")));
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_target(false)
        .with_ansi(Style::of(&std::io::stderr()).colour)
        // A line that cannot be written would be reported on stderr, which panics. After the
        // terminal closes, or the `tee` behind a pipe ends, that would prevent an orderly shutdown.
        .log_internal_errors(false)
        .try_init();
}
