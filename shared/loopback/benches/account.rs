//! Time that the check of the account adds to a connection, with few and with many open sockets.
//!
//! ```sh
//! just bench-account
//! ```

#![expect(clippy::print_stdout, reason = "a benchmark prints its figures")]

use std::io;
use std::time::{Duration, Instant};

use fleetune_loopback::is_own_account;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpStream};

const CONNECTIONS: usize = 2000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut open = Vec::new();
    println!("open sockets  median µs  99th percentile µs");
    for sockets in [0, 5000] {
        while open.len() < sockets {
            open.extend(connect(&listener).await?);
        }
        let times = sorted_times(&listener).await?;
        let micros = |percent: usize| times[CONNECTIONS * percent / 100].as_secs_f64() * 1e6;
        println!("{sockets:>12}  {:>9.1}  {:>18.1}", micros(50), micros(99));
    }
    Ok(())
}

/// Returns the client's and the server's end of a new connection.
async fn connect(listener: &TcpListener) -> io::Result<[TcpStream; 2]> {
    Ok([TcpStream::connect(listener.local_addr()?).await?, listener.accept().await?.0])
}

async fn sorted_times(listener: &TcpListener) -> io::Result<Vec<Duration>> {
    let mut times = Vec::new();
    for _ in 0..CONNECTIONS {
        let [_client, server] = connect(listener).await?;
        let begun = Instant::now();
        assert!(is_own_account(&server)?, "this system does not tell who owns a connection");
        times.push(begun.elapsed());
    }
    times.sort();
    Ok(times)
}
