//! Concurrent clients, each of which sends its next command when the last is acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use crate::Result;
use crate::server::{Server, TIMEOUT};

/// Maximum number of connections that the clients share.
pub(crate) const CONNECTIONS: usize = 4;
const WARM_UP: Duration = Duration::from_millis(300);

/// One command of a client.
#[derive(Clone, Copy)]
pub(crate) struct Turn {
    pub(crate) client: usize,
    /// Number of the client's earlier commands.
    pub(crate) count: u64,
    /// Number that no other command of the run has.
    pub(crate) number: u64,
}

pub(crate) struct Rate {
    pub(crate) per_second: f64,
    /// CPU time of all servers for one command, in microseconds.
    pub(crate) cpu_us: f64,
    /// Acknowledged commands, also those before and after the measured time.
    pub(crate) acknowledged: u64,
}

pub(crate) async fn connect(url: &str) -> Result<Channel> {
    Ok(Endpoint::from_shared(url.to_owned())?.tcp_nodelay(true).connect().await?)
}

/// Sends commands to `url` and measures them for the time `span`. Fails if any command fails.
pub(crate) async fn run<F: Future<Output = Result<()>> + Send>(
    url: &str,
    servers: &[Server],
    (clients, span): (usize, Duration),
    send: impl Fn(Channel, Turn) -> F + Send + Sync + 'static,
) -> Result<Rate> {
    let mut channels = Vec::new();
    for _ in 0..CONNECTIONS.min(clients) {
        channels.push(connect(url).await?);
    }
    let shared = Arc::new((send, AtomicU64::new(0), AtomicBool::new(false)));
    let mut tasks = JoinSet::<Result<()>>::new();
    for (client, channel) in (0..clients).zip(channels.into_iter().cycle()) {
        let shared = Arc::clone(&shared);
        tasks.spawn(async move {
            let (send, acknowledged, is_over) = &*shared;
            for count in (0..).take_while(|_| !is_over.load(Relaxed)) {
                let number = count * clients as u64 + client as u64;
                send(channel.clone(), Turn { client, count, number }).await?;
                acknowledged.fetch_add(1, Relaxed);
            }
            Ok(())
        });
    }

    let (_, acknowledged, is_over) = &*shared;
    let cpu_time = || servers.iter().map(Server::cpu_time).sum::<Result<Duration>>();
    sleep(WARM_UP).await;
    let (begun, before, cpu_before) = (Instant::now(), acknowledged.load(Relaxed), cpu_time()?);
    sleep(span).await;
    let (commands, seconds) = (acknowledged.load(Relaxed) - before, begun.elapsed().as_secs_f64());
    let cpu_us = (cpu_time()? - cpu_before).as_micros() as f64;
    is_over.store(true, Relaxed);
    timeout(TIMEOUT, tasks.join_all()).await?.into_iter().collect::<Result<()>>()?;
    Ok(Rate {
        per_second: commands as f64 / seconds,
        cpu_us: cpu_us / commands as f64,
        acknowledged: acknowledged.load(Relaxed),
    })
}
