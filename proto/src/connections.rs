//! Limits on the number of server connections and on idle time.
//!
//! Every connection uses a file descriptor, and a process without free descriptors cannot accept
//! any. The number of connections is therefore limited in total and per address, and idle
//! connections are closed. If the limit is reached, a new connection replaces the oldest one that
//! has not completed its handshake.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, ErrorKind, IoSlice};
use std::net::{IpAddr, Ipv6Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use fleetune_loopback::{Account, account_of};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep, sleep_until};
use tokio_stream::Stream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::{Connected, TcpConnectInfo};

/// Time in which a connection must begin.
pub const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// Time after which a silent connection ends. HTTP/2 pings detect a lost peer sooner.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
/// One address may have all connections divided by this.
pub const PEER_DIVISOR: usize = 2;
/// Length of the connection preface that an HTTP/2 client sends first.
const PREFACE_BYTES: usize = 24;
/// First byte of a TLS handshake (RFC 8446 5.1). No HTTP request begins with it.
const TLS_HANDSHAKE_RECORD: u8 = 22;
/// File descriptors reserved for other purposes, if the process may open enough.
const OTHER_FILES: usize = 1024;
/// Pause after a failed accept. Without free descriptors, an immediate retry would fail again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Minimum time between log messages about refused connections.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Limits on a server's connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    total: usize,
    per_peer: usize,
    handshake_within: Duration,
    silence_max: Duration,
}

impl ConnectionLimits {
    /// Returns the limits for a process that may open `files` files.
    #[must_use]
    pub fn for_file_limit(files: u64) -> Self {
        let files = usize::try_from(files).unwrap_or(usize::MAX);
        let total = files - OTHER_FILES.min(files / 2);
        Self {
            total,
            per_peer: total.div_ceil(PEER_DIVISOR),
            handshake_within: HANDSHAKE_WITHIN,
            silence_max: SILENCE_MAX,
        }
    }
}

/// Stream of accepted connections. It never ends and never returns an error.
#[derive(Debug)]
pub struct Incoming {
    listener: TcpListener,
    limits: ConnectionLimits,
    open: Arc<Mutex<Open>>,
    pause: Option<Pin<Box<Sleep>>>,
    warned: Option<Instant>,
    /// Whether plain HTTP requests are redirected to HTTPS.
    redirects: bool,
    /// Closes all connections when it is cancelled.
    closing: CancellationToken,
}

impl Incoming {
    /// Accepts connections from `listener`.
    #[must_use]
    pub fn new(listener: TcpListener, limits: ConnectionLimits) -> Self {
        let (open, pause, warned) = (Arc::default(), None, None);
        Self {
            listener,
            limits,
            open,
            pause,
            warned,
            redirects: false,
            closing: CancellationToken::new(),
        }
    }

    /// Closes all connections when `closing` is cancelled. Each has a task of its own, which
    /// outlives the server.
    #[must_use]
    pub fn closed_by(self, closing: CancellationToken) -> Self {
        Self { closing, ..self }
    }

    /// Answers plain HTTP requests with a redirect to the same address with TLS.
    #[must_use]
    pub fn redirecting_to_https(mut self, redirects: bool) -> Self {
        self.redirects = redirects;
        self
    }

    pub(crate) fn is_on_loopback(&self) -> bool {
        self.listener.local_addr().is_ok_and(|address| address.ip().is_loopback())
    }

    fn warn(&mut self, text: &str) {
        if self.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            self.warned = Some(Instant::now());
            tracing::warn!("{text}");
        }
    }
}

impl Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(pause) = &mut this.pause {
                ready!(pause.as_mut().poll(cx));
                this.pause = None;
            }
            let (stream, address) = match ready!(this.listener.poll_accept(cx)) {
                Ok(accepted) => accepted,
                Err(error) if is_peer_error(&error) => continue,
                Err(error) => {
                    this.warn(&format!("cannot accept connections, trying again: {error}"));
                    this.pause = Some(Box::pin(sleep(ACCEPT_PAUSE)));
                    continue;
                }
            };
            match Slot::acquire(&this.open, peer_of(address.ip()), &this.limits) {
                Some((slot, evicted)) => {
                    // Only increases latency if it fails.
                    let _ = stream.set_nodelay(true);
                    return Poll::Ready(Some(Ok(Connection::new(stream, slot, evicted, this))));
                }
                None => {
                    let ConnectionLimits { total, per_peer, .. } = this.limits;
                    this.warn(&format!(
                        "refused a connection from {}: reached the limit of {total} in total or \
                         {per_peer} per address, which depends on the limit on open files \
                         (`ulimit -n`)",
                        address.ip()
                    ));
                }
            }
        }
    }
}

/// Returns whether an accept failed because the peer had already disconnected.
fn is_peer_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused
    )
}

/// State of all open connections.
#[derive(Debug, Default)]
struct Open {
    total: usize,
    by_peer: HashMap<IpAddr, usize>,
    accepted: u64,
    /// Connections without a completed handshake, oldest first. Dropping the sender closes the
    /// connection.
    idle: BTreeMap<u64, (IpAddr, oneshot::Sender<()>)>,
}

/// Entry of a connection in [`Open`].
#[derive(Debug)]
struct Slot {
    open: Arc<Mutex<Open>>,
    peer: IpAddr,
    number: u64,
}

impl Slot {
    /// Adds a connection. If the limit is reached, it replaces one without a completed handshake.
    /// The receiver resolves when this connection is replaced itself.
    fn acquire(
        open: &Arc<Mutex<Open>>,
        peer: IpAddr,
        limits: &ConnectionLimits,
    ) -> Option<(Self, oneshot::Receiver<()>)> {
        let mut guard = open.lock();
        let Open { total, by_peer, accepted, idle } = &mut *guard;
        let at_peer_limit = by_peer.get(&peer).is_some_and(|open| *open >= limits.per_peer);
        if at_peer_limit || *total >= limits.total {
            let makes_way = |(_, (from, _)): &(&u64, &(IpAddr, _))| !at_peer_limit || *from == peer;
            let oldest = idle.iter().find(makes_way).map(|(number, _)| *number)?;
            idle.remove(&oldest);
        }
        *by_peer.entry(peer).or_default() += 1;
        *total += 1;
        *accepted += 1;
        let (sender, evicted) = oneshot::channel();
        idle.insert(*accepted, (peer, sender));
        Some((Self { open: Arc::clone(open), peer, number: *accepted }, evicted))
    }

    /// Marks the handshake as complete. The connection is no longer replaced by others.
    fn mark_established(&self) {
        self.open.lock().idle.remove(&self.number);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.open.lock();
        open.idle.remove(&self.number);
        open.total -= 1;
        if let Some(of_peer) = open.by_peer.get_mut(&self.peer) {
            *of_peer -= 1;
            if *of_peer == 0 {
                open.by_peer.remove(&self.peer);
            }
        }
    }
}

/// Returns the address by which connections are counted. IPv6 addresses count by their /64 prefix,
/// because a machine usually has a whole one.
fn peer_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
        v4 @ IpAddr::V4(_) => v4,
    }
}

/// Number of answers that a server owes on one connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingAnswers(Arc<AtomicUsize>);

impl PendingAnswers {
    pub(crate) fn add(&self) -> PendingAnswer {
        self.0.fetch_add(1, Ordering::Relaxed);
        PendingAnswer(self.clone())
    }

    fn is_empty(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }
}

/// Answer that the server still works on. Until it is dropped, silence does not end the connection.
#[derive(Debug)]
pub struct PendingAnswer(PendingAnswers);

impl Drop for PendingAnswer {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Accepted connection. Reads and writes fail after the peer has been silent for too long.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    /// Missing bytes of the client's connection preface.
    preface_left: usize,
    /// Resolves when another connection replaces this one; `None` after the handshake.
    evicted: Option<oneshot::Receiver<()>>,
    /// Deadline of the handshake.
    handshake_until: Instant,
    /// Time of the last transfer in either direction.
    active: Instant,
    silence_max: Duration,
    pending: PendingAnswers,
    /// Wakes the task that serves the connection.
    timer: Pin<Box<Sleep>>,
    slot: Slot,
    redirects: bool,
    closing: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Connection {
    fn new(
        stream: TcpStream,
        slot: Slot,
        evicted: oneshot::Receiver<()>,
        Incoming { limits, redirects, closing, .. }: &Incoming,
    ) -> Self {
        let active = Instant::now();
        let handshake_until = active + limits.handshake_within;
        Self {
            stream,
            preface_left: PREFACE_BYTES,
            evicted: Some(evicted),
            handshake_until,
            active,
            silence_max: limits.silence_max,
            pending: PendingAnswers::default(),
            timer: Box::pin(sleep_until(handshake_until)),
            slot,
            redirects: *redirects,
            // A token of its own, so that connections share no lock.
            closing: Box::pin(closing.child_token().cancelled_owned()),
        }
    }

    /// Waits for the client's first byte, and returns whether it begins a TLS handshake.
    pub(crate) async fn begins_tls(&mut self) -> io::Result<bool> {
        let mut first = [0];
        let peek = |cx: &mut Context<'_>| {
            self.check(cx)?;
            self.stream.poll_peek(cx, &mut ReadBuf::new(&mut first))
        };
        std::future::poll_fn(peek).await?;
        Ok(first[0] == TLS_HANDSHAKE_RECORD)
    }

    pub(crate) fn account(&self) -> io::Result<Account> {
        account_of(&self.stream)
    }

    pub(crate) fn pending_answers(&self) -> PendingAnswers {
        self.pending.clone()
    }

    /// Returns an error if the connection must be closed.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.closing.as_mut().poll(cx).is_ready() {
            return Err(io::Error::new(ErrorKind::ConnectionAborted, "the server has stopped"));
        }
        if let Some(evicted) = &mut self.evicted
            && Pin::new(evicted).poll(cx).is_ready()
        {
            let why = "replaced by a new connection before its handshake";
            return Err(io::Error::new(ErrorKind::ConnectionAborted, why));
        }
        while self.timer.as_mut().poll(cx).is_ready() {
            if !self.pending.is_empty() {
                self.active = Instant::now();
            }
            let until = match self.preface_left {
                0 => self.active + self.silence_max,
                _ => self.handshake_until,
            };
            if until <= Instant::now() {
                return Err(io::Error::new(
                    ErrorKind::TimedOut,
                    "the peer was silent for too long",
                ));
            }
            self.timer.as_mut().reset(until);
        }
        Ok(())
    }

    fn wrote(&mut self, polled: &Poll<io::Result<usize>>) {
        if matches!(polled, Poll::Ready(Ok(1..))) {
            self.active = Instant::now();
        }
    }
}

/// Returns whether a connection comes from this process's account or from root.
///
/// # Errors
/// As [`account_of`].
pub fn is_of_own_account(connection: &Connection) -> io::Result<bool> {
    Ok(connection.account()? == Account::Own)
}

/// Returns the answer to a browser's plain HTTP request: the same address with TLS. Returns `None`
/// for other data.
fn redirect_to_https(request: &[u8]) -> Option<String> {
    let request = std::str::from_utf8(request).ok()?;
    let path = request.strip_prefix("GET ")?.split(' ').next()?;
    let header = |line: &str| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("host").then(|| value.trim().to_owned())
    };
    let host = request.lines().find_map(header)?;
    Some(format!(
        "HTTP/1.1 307 Temporary Redirect\r\nlocation: https://{host}{path}\r\n\
         content-length: 0\r\nconnection: close\r\n\r\n"
    ))
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.check(cx)?;
        let before = buf.filled().len();
        let polled = Pin::new(&mut this.stream).poll_read(cx, buf);
        let read = buf.filled().len() - before;
        if read > 0 {
            let is_first = this.preface_left == PREFACE_BYTES;
            if this.redirects
                && is_first
                && let Some(redirect) = redirect_to_https(&buf.filled()[before..])
            {
                // The answer is short enough for the socket's buffer.
                let _ = this.stream.try_write(redirect.as_bytes());
                let why = "a plain HTTP request, expected TLS";
                return Poll::Ready(Err(io::Error::new(ErrorKind::InvalidData, why)));
            }
            this.active = Instant::now();
            this.preface_left = this.preface_left.saturating_sub(read);
            if this.preface_left == 0 && this.evicted.take().is_some() {
                this.slot.mark_established();
            }
        }
        polled
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.check(cx)?;
        let polled = Pin::new(&mut this.stream).poll_write(cx, buf);
        this.wrote(&polled);
        polled
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.check(cx)?;
        let polled = Pin::new(&mut this.stream).poll_write_vectored(cx, bufs);
        this.wrote(&polled);
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

impl Connected for Connection {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_stream::StreamExt;

    use super::*;

    const SOON: Duration = Duration::from_millis(30);
    const LATE: Duration = Duration::from_secs(3600);

    async fn incoming(limits: ConnectionLimits) -> (Incoming, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (Incoming::new(listener, limits), address)
    }

    fn limits(handshake_within: Duration, silence_max: Duration) -> ConnectionLimits {
        ConnectionLimits { total: 3, per_peer: 2, handshake_within, silence_max }
    }

    async fn fails_in_time(connection: &mut Connection) {
        let mut rest = Vec::new();
        let error = connection.read_to_end(&mut rest).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn peer_without_handshake_or_traffic_is_dropped() {
        let (mut incoming, address) = incoming(limits(SOON, LATE)).await;
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"PRI * HTTP").await.unwrap();
        fails_in_time(&mut incoming.next().await.unwrap().unwrap()).await;

        incoming.limits = limits(LATE, SOON);
        let mut client = TcpStream::connect(address).await.unwrap();
        let mut connection = incoming.next().await.unwrap().unwrap();
        client.write_all(&[0; PREFACE_BYTES]).await.unwrap();
        connection.read_exact(&mut [0; PREFACE_BYTES]).await.unwrap();
        // Replaces the handshake limit of an hour in this test.
        connection.timer.as_mut().reset(Instant::now());
        fails_in_time(&mut connection).await;
    }

    #[tokio::test]
    async fn a_connection_that_waits_for_its_peer_is_closed_with_the_server() {
        let (incoming, address) = incoming(limits(LATE, LATE)).await;
        let closing = CancellationToken::new();
        let _client = TcpStream::connect(address).await.unwrap();
        let mut connection = incoming.closed_by(closing.clone()).next().await.unwrap().unwrap();
        let (read, ()) = tokio::join!(biased; connection.read_u8(), async { closing.cancel() });
        assert_eq!(read.unwrap_err().kind(), ErrorKind::ConnectionAborted);
    }

    #[tokio::test]
    async fn peer_that_waits_for_an_answer_may_be_silent() {
        let (mut incoming, address) = incoming(limits(LATE, SOON)).await;
        let mut client = TcpStream::connect(address).await.unwrap();
        let mut connection = incoming.next().await.unwrap().unwrap();
        client.write_all(&[0; PREFACE_BYTES]).await.unwrap();
        connection.read_exact(&mut [0; PREFACE_BYTES]).await.unwrap();
        connection.timer.as_mut().reset(Instant::now());
        let answer = connection.pending_answers().add();
        assert!(tokio::time::timeout(SOON * 4, connection.read_u8()).await.is_err(), "still open");
        drop(answer);
        fails_in_time(&mut connection).await;
    }

    #[tokio::test]
    async fn without_space_a_connection_that_has_not_begun_makes_way_and_others_do_not() {
        let (mut incoming, address) = incoming(limits(LATE, LATE)).await;
        let connect = async || TcpStream::connect(address).await.unwrap();
        let begin = async |client: &mut TcpStream, connection: &mut Connection| {
            client.write_all(&[0; PREFACE_BYTES]).await.unwrap();
            connection.read_exact(&mut [0; PREFACE_BYTES]).await.unwrap();
        };
        let _idle = connect().await;
        let mut idle = incoming.next().await.unwrap().unwrap();
        let (mut first, mut second) = (connect().await, connect().await);
        let mut one = incoming.next().await.unwrap().unwrap();
        begin(&mut first, &mut one).await;
        // Third connection from this address; the limit is two.
        let mut two = incoming.next().await.unwrap().unwrap();
        let error = idle.read(&mut [0]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionAborted);
        drop(idle);
        begin(&mut second, &mut two).await;

        let (mut refused, mut byte) = (connect().await, [0]);
        tokio::select! {
            _ = incoming.next() => panic!("it took the place of one that is in use"),
            // The connection is closed or reset.
            read = refused.read(&mut byte) => assert!(matches!(read, Ok(0) | Err(_))),
        }
        drop(one);
        let _next = connect().await;
        assert!(incoming.next().await.unwrap().is_ok());
    }

    #[test]
    fn a_browser_without_tls_is_redirected() {
        let request = b"GET /#jobs HTTP/1.1\r\nHost: gpu-box:7070\r\n\r\n";
        let redirect = redirect_to_https(request).unwrap();
        assert!(redirect.contains("location: https://gpu-box:7070/#jobs\r\n"), "{redirect}");
        assert_eq!(redirect_to_https(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), None);
        assert_eq!(redirect_to_https(&[0x16, 3, 1, 2, 0]), None, "a TLS handshake");
    }

    #[test]
    fn connections_leave_files_for_everything_else() {
        for (files, total, per_peer) in [(256, 128, 64), (1024, 512, 256), (65_536, 64_512, 32_256)]
        {
            let limits = ConnectionLimits::for_file_limit(files);
            assert_eq!((limits.total, limits.per_peer), (total, per_peer));
        }
    }

    #[test]
    fn only_a_fault_of_the_peer_is_passed_over_at_once() {
        assert!(is_peer_error(&io::Error::from(ErrorKind::ConnectionAborted)));
        // EMFILE: an immediate retry would fail again.
        assert!(!is_peer_error(&io::Error::from_raw_os_error(24)));
    }

    #[test]
    fn a_machine_counts_once_however_many_addresses_it_has() {
        let peer = |address: &str| peer_of(address.parse().unwrap());
        assert_eq!(peer("2001:db8::1"), peer("2001:db8::ffff:1"));
        assert_ne!(peer("2001:db8::1"), peer("2001:db8:0:1::1"));
        assert_eq!(peer("::ffff:10.0.0.1"), peer("10.0.0.1"));
    }
}
