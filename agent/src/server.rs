//! Server in a trainer's process: answers the requests that its agent relays (`crate::runner`).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use fleetune_compute::memory::MemoryLimit;
use fleetune_compute::{EngineError, Result, open_backend};
use fleetune_proto::serving::{PART_BYTES, WINDOW_BYTES};
use fleetune_proto::v1::{self, FromServer, ToServer, from_server, to_server};
use fleetune_serve::{AdapterFiles, Server, ServerOptions};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{ByteSize, Endpoint, TrainSummary, TrainerEvent, progress};
use fleetune_train::Observer;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_util::task::AbortOnDropHandle;

use crate::frames::{self, Outbox};
use crate::order::ServeOrder;

/// Answers of one client that may wait for the decoder.
pub const QUEUE: usize = 1024;
/// Time after which an answer that its client does not read is dropped.
const UNREAD_MAX: Duration = Duration::from_secs(60);

/// Serves until the agent closes the socket on stdin, and then returns [`EngineError::Stopped`].
pub(crate) fn serve(order: &ServeOrder, observer: &mut dyn Observer) -> Result<TrainSummary> {
    let activations = order.quantization.map(Quantization::activations).unwrap_or_default();
    let ops = open_backend(order.device, 0, activations)?;
    ops.reserve(order.memory_bytes_limit.0)?;
    // One excess of a limit on the heap would fail every later pass, and requests use the heap too.
    // The reservation limits a GPU, and `crate::rlimits` the CPU.
    let _counted = MemoryLimit::set(None, ops.counter());
    let options = ServerOptions {
        model: order.model.clone(),
        name: "base".into(),
        ops,
        quantization: order.quantization,
        limits: order.limits,
        adapter_bytes: order.adapter_bytes.0,
        queue: QUEUE,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(fault)?;
    let run = |orders, answers| run(options, orders, answers, observer);
    let served = runtime.block_on(frames::serve_stdin(run));
    // The model may still be loading.
    runtime.shutdown_background();
    served.map_err(fault)?.transpose()?;
    Err(EngineError::Stopped { step: 0 })
}

fn fault(error: impl std::fmt::Display) -> EngineError {
    EngineError::machine(format!("the server: {error}"))
}

async fn run(
    options: ServerOptions,
    mut orders: mpsc::Receiver<ToServer>,
    answers: Outbox<FromServer>,
    observer: &mut dyn Observer,
) -> Result<()> {
    let (limits, adapter_bytes) = (options.limits, ByteSize(options.adapter_bytes));
    let server = spawn_blocking(|| Server::start(options)).await.map_err(fault)??;
    server.end_at_banned_kernel();
    let message = format!(
        "serving with a context of {} tokens, a cache of {}, and {adapter_bytes} for adapters",
        limits.context_tokens, limits.cache_tokens
    );
    observer.event(TrainerEvent::Log { message });
    observer.event(TrainerEvent::Started { step: 0, steps_total: 0 });
    answers.send(FromServer::default(), None);
    let mut open = HashMap::<u64, (Arc<Semaphore>, AbortOnDropHandle<()>)>::new();
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    loop {
        let order = tokio::select! {
            biased;
            () = server.ended() => {
                return Err(server.fault().unwrap_or_else(|| fault("its decoder has ended")));
            }
            _ = tick.tick() => {
                open.retain(|_, (_, task)| !task.is_finished());
                // For the agent's watchdog, a server hangs only if it has requests and no passes.
                if open.is_empty() {
                    progress::advance();
                }
                continue;
            }
            order = orders.recv() => order,
        };
        let Some(ToServer { request, message }) = order else { return Ok(()) };
        match message {
            Some(to_server::Message::Ask(ask)) => {
                let window = Arc::new(Semaphore::new(WINDOW_BYTES));
                let answer = Answer { request, window: Arc::clone(&window), to: answers.clone() };
                let task = tokio::spawn(answer.send(server.clone(), ask));
                open.insert(request, (window, AbortOnDropHandle::new(task)));
            }
            Some(to_server::Message::Credit(bytes)) => {
                if let Some((window, _)) = open.get(&request) {
                    window.add_permits(bytes as usize);
                }
            }
            Some(to_server::Message::HangUp(_)) => drop(open.remove(&request)),
            None => {}
        }
    }
}

/// Answer to one request.
#[derive(Clone)]
struct Answer {
    request: u64,
    /// Bytes that may be sent.
    window: Arc<Semaphore>,
    to: Outbox<FromServer>,
}

impl Answer {
    /// Sends the whole answer, and an end even after a panic.
    async fn send(self, server: Server, ask: v1::Ask) {
        let parts = AbortOnDropHandle::new(tokio::spawn(self.clone().send_parts(server, ask)));
        let sent = parts.await.unwrap_or_else(|_| Err("a defect in the server".into()));
        self.to.send(FromServer::end(self.request, sent.err().unwrap_or_default()), None);
    }

    async fn send_parts(self, server: Server, ask: v1::Ask) -> Result<(), String> {
        let send = |message, permit| self.to.send(FromServer::of(self.request, message), permit);
        let endpoint = Endpoint::at(&ask.path).ok_or_else(|| Endpoint::missing(&ask.path))?;
        // The process runs in the attempt's folder.
        let folder = ask.adapter.as_ref().map(frames::adapter_folder);
        let adapter =
            folder.map(|folder| AdapterFiles { key: folder.display().to_string(), folder });
        let response = server.answer(endpoint, ask.cache_salt, ask.body.into(), adapter).await;
        // The process is ending. The coordinator gives an unanswered request to the next server.
        if response.status().is_server_error() && server.fault().is_some() {
            return std::future::pending().await;
        }
        let kind = response.headers().get(CONTENT_TYPE).map(|kind| kind.as_bytes());
        let is_stream = kind.is_some_and(|kind| kind.starts_with(b"text/event-stream"));
        let status = response.status().as_u16().into();
        send(from_server::Message::Head(v1::Head { status, is_stream }), None);
        let mut body = response.into_body().into_data_stream();
        while let Some(data) = body.next().await {
            for part in data.map_err(|error| error.to_string())?.chunks(PART_BYTES) {
                let permit = timeout(UNREAD_MAX, self.window.acquire_many(part.len() as u32)).await;
                let Ok(Ok(permit)) = permit else {
                    return Err(format!("the client read nothing for {} s", UNREAD_MAX.as_secs()));
                };
                permit.forget();
                send(from_server::Message::Data(part.to_vec()), self.to.reserve(part.len()).await);
            }
        }
        Ok(())
    }
}
