//! Protocol between an agent and its server: the messages of `serving.proto` on a socket, each
//! after its length, and the folders of adapters.

use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;

use fleetune_proto::v1;
use fleetune_shared::limits::REQUEST_BODY_BYTES_MAX;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Maximum size of a message: a request's body with the list of its adapter's files.
pub(crate) const MESSAGE_BYTES_MAX: usize = REQUEST_BODY_BYTES_MAX + (4 << 20);

/// Messages that wait for a socket. Those with data first wait for [`Permit`], so that a reader that
/// stalls does not fill the writer's memory.
#[derive(Clone)]
pub(crate) struct Outbox<T> {
    messages: mpsc::UnboundedSender<(T, Permit)>,
    bytes: Arc<Semaphore>,
}

/// Bytes in an [`Outbox`].
pub(crate) type Permit = Option<OwnedSemaphorePermit>;

impl<T> Outbox<T> {
    /// Returns an outbox, and its messages for [`write_all`].
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<(T, Permit)>) {
        let (messages, unwritten) = mpsc::unbounded_channel();
        (Self { messages, bytes: Arc::new(Semaphore::new(MESSAGE_BYTES_MAX)) }, unwritten)
    }

    pub(crate) async fn reserve(&self, bytes: usize) -> Permit {
        Arc::clone(&self.bytes)
            .acquire_many_owned(bytes.clamp(256, MESSAGE_BYTES_MAX) as u32)
            .await
            .ok()
    }

    /// Queues a message, unless the socket has closed.
    pub(crate) fn send(&self, message: T, permit: Permit) {
        let _ = self.messages.send((message, permit));
    }
}

/// Returns the folder of an adapter, relative to that of the attempt. Its name identifies the
/// content.
pub(crate) fn adapter_folder(adapter: &v1::Artifact) -> PathBuf {
    PathBuf::from("adapters").join(&blake3::hash(&adapter.encode_to_vec()).to_hex()[..32])
}

/// Runs `serve` on the messages of the socket on stdin. Returns `None` if the agent closes it first.
pub(crate) async fn serve_stdin<F: Future>(
    serve: impl FnOnce(mpsc::Receiver<v1::ToServer>, Outbox<v1::FromServer>) -> F,
) -> io::Result<Option<F::Output>> {
    let socket = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    let (reader, writer) = UnixStream::from_std(socket)?.into_split();
    // A body counts towards the memory of requests only after it has left this channel.
    let (read, orders) = mpsc::channel(2);
    let (answers, unwritten) = Outbox::new();
    tokio::select! {
        read = read_all(reader, read) => read.map(|()| None),
        // Writing fails only if the agent has closed the socket.
        _ = write_all(writer, unwritten) => Ok(None),
        served = serve(orders, answers) => Ok(Some(served)),
    }
}

/// Reads messages until the socket or the channel closes. An invalid message is an error.
pub(crate) async fn read_all<T: Message + Default>(
    socket: impl AsyncRead + Unpin,
    messages: mpsc::Sender<T>,
) -> io::Result<()> {
    let mut socket = BufReader::new(socket);
    loop {
        let bytes = match socket.read_u32().await {
            Err(error) if is_closed(&error) => return Ok(()),
            read => read? as usize,
        };
        if bytes > MESSAGE_BYTES_MAX {
            let message =
                format!("a message of {bytes} bytes, expected at most {MESSAGE_BYTES_MAX}");
            return Err(io::Error::other(message));
        }
        let mut frame = vec![0; bytes];
        match socket.read_exact(&mut frame).await {
            Err(error) if is_closed(&error) => return Ok(()),
            read => read?,
        };
        if messages.send(T::decode(&*frame)?).await.is_err() {
            return Ok(());
        }
    }
}

/// Writes messages until the socket or the channel closes.
pub(crate) async fn write_all<T: Message>(
    socket: impl AsyncWrite + Unpin,
    mut messages: mpsc::UnboundedReceiver<(T, Permit)>,
) -> io::Result<()> {
    let mut socket = BufWriter::new(socket);
    while let Some((message, _permit)) = messages.recv().await {
        let frame = message.encode_to_vec();
        socket.write_u32(u32::try_from(frame.len()).map_err(io::Error::other)?).await?;
        socket.write_all(&frame).await?;
        if messages.is_empty() {
            socket.flush().await?;
        }
    }
    Ok(())
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}
