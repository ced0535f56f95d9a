//! The thread that owns the decoder. It runs passes and forwards their events, and leaves text to
//! the tasks of the requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use fleetune_compute::memory::RetainBlocks;
use fleetune_data::tokens::Tokens;
use fleetune_model::decode::{Decoder, End, Event, Owner, Request, SequenceId, Stats, Token};
use fleetune_model::{EngineError, Model};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::adapters::Resident;
use crate::admission::Lease;
use crate::error::ApiError;
use crate::faults::Faults;
use crate::metrics::Metrics;
use crate::tokens::{self, PackedTokens};

/// Messages that a request may leave unread before its tokens are collected, which packs them.
const UNREAD_MAX: usize = 128;

/// [`Event`] of a choice, with a packed prompt and with the score of a reward model.
pub(crate) enum News {
    Started { cached_tokens: usize },
    Prompt(PackedTokens),
    Token(Token),
    Finished(End, Option<f32>),
    Failed(EngineError),
}

enum Message {
    Tokens(PackedTokens),
    Other(News),
}

/// Handle of the thread, which ends when the handle is dropped and no answer is under way.
pub(crate) struct Decoding {
    /// Unbounded, because a request has its places before it gets here.
    commands: UnboundedSender<Command>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    stats: Mutex<Stats>,
    is_stopped: AtomicBool,
    faults: Faults,
}

enum Command {
    Submit(Submission, Arc<Subscriber>),
    Stop,
}

/// Choices of one request.
pub(crate) struct Submission {
    pub(crate) requests: Vec<Tokens<Request>>,
    /// Keeps the adapter's room in the cache while the decoder uses it.
    pub(crate) adapter: Option<Arc<Resident>>,
    pub(crate) arrived: Instant,
    pub(crate) owner: Owner,
    /// Memory of the choices, which the decoder uses until it notices a hang-up.
    pub(crate) memory: Arc<Lease>,
    /// Whether each token is sent at once. Otherwise all are sent at the end, which saves waking a
    /// thread after each pass.
    pub(crate) is_eager: bool,
}

struct Subscriber {
    /// Unbounded, so that a slow client never delays a pass. Admission has counted the tokens.
    events: UnboundedSender<(usize, Message)>,
    unread: Arc<AtomicUsize>,
    _memory: Arc<Lease>,
    cancelled: Arc<[AtomicBool]>,
}

/// Events of one request, each with the index of its choice. Dropping it cancels all choices.
pub(crate) struct Events {
    events: UnboundedReceiver<(usize, Message)>,
    unread: Arc<AtomicUsize>,
    /// Rest of the latest message.
    tokens: (usize, tokens::Iter),
    cancelled: Arc<[AtomicBool]>,
    shared: Arc<Shared>,
}

impl Decoding {
    pub(crate) fn start(
        model: Arc<Model>,
        decoder: Decoder,
        metrics: Arc<Metrics>,
        faults: Faults,
    ) -> Result<Self, EngineError> {
        let (commands, received) = unbounded_channel();
        let shared =
            Arc::new(Shared { stats: Mutex::new(decoder.stats()), faults, ..Shared::default() });
        let worker =
            Worker { model, decoder, metrics, shared: shared.clone(), sequences: HashMap::new() };
        let thread = std::thread::Builder::new().name("decoder".into());
        thread.spawn(move || worker.run(received)).map_err(|error| {
            EngineError::machine(format!("starting the decoder's thread: {error}"))
        })?;
        Ok(Self { commands, shared })
    }

    pub(crate) fn submit(&self, submission: Submission) -> Result<Events, ApiError> {
        let (sender, events) = unbounded_channel();
        let cancelled: Arc<[_]> =
            submission.requests.iter().map(|_| AtomicBool::new(false)).collect();
        let unread = Arc::<AtomicUsize>::default();
        let subscriber = Arc::new(Subscriber {
            events: sender,
            unread: unread.clone(),
            _memory: submission.memory.clone(),
            cancelled: cancelled.clone(),
        });
        self.commands
            .send(Command::Submit(submission, subscriber))
            .map_err(|_| self.shared.why_ended())?;
        Ok(Events {
            events,
            unread,
            tokens: Default::default(),
            cancelled,
            shared: self.shared.clone(),
        })
    }

    pub(crate) fn stats(&self) -> Stats {
        *self.shared.stats.lock()
    }

    pub(crate) fn stop(&self) {
        self.shared.is_stopped.store(true, Relaxed);
        // The thread may have ended already.
        let _ = self.commands.send(Command::Stop);
    }

    pub(crate) fn faults(&self) -> &Faults {
        &self.shared.faults
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.commands.is_closed() || self.faults().fatal().is_some()
    }

    pub(crate) async fn ended(&self) {
        self.commands.closed().await;
    }
}

impl Shared {
    fn why_ended(&self) -> ApiError {
        if let Some(error) = self.faults.fatal() {
            return ApiError::unavailable(format!("the server ends: {error}"));
        }
        if self.is_stopped.load(Relaxed) {
            return ApiError::shutting_down();
        }
        ApiError::internal("the decoder has ended; the server's log says why")
    }
}

impl Events {
    /// Returns the next event. Call it only while a choice has not ended.
    pub(crate) fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(usize, News), ApiError>> {
        loop {
            if let Some((token, _)) = self.tokens.1.next() {
                return Poll::Ready(Ok((self.tokens.0, News::Token(token))));
            }
            self.tokens = Default::default();
            let (choice, message) =
                ready!(self.events.poll_recv(context)).ok_or_else(|| self.shared.why_ended())?;
            self.unread.fetch_sub(1, Relaxed);
            match message {
                Message::Tokens(tokens) => self.tokens = (choice, tokens.iter()),
                Message::Other(news) => return Poll::Ready(Ok((choice, news))),
            }
        }
    }

    /// Ends one choice before the next pass.
    pub(crate) fn cancel(&self, choice: usize) {
        self.cancelled[choice].store(true, Relaxed);
    }
}

struct Worker {
    model: Arc<Model>,
    decoder: Decoder,
    metrics: Arc<Metrics>,
    shared: Arc<Shared>,
    sequences: HashMap<SequenceId, Sequence>,
}

impl Worker {
    fn run(mut self, mut commands: UnboundedReceiver<Command>) {
        let _retain_blocks = RetainBlocks::begin();
        while self.shared.faults.fatal().is_none() {
            let waited = self.sequences.is_empty().then(|| commands.blocking_recv());
            let first = waited.map(|command| command.unwrap_or(Command::Stop));
            for command in first.into_iter().chain(std::iter::from_fn(|| commands.try_recv().ok()))
            {
                match command {
                    Command::Submit(submission, subscriber) => self.submit(submission, &subscriber),
                    Command::Stop => return,
                }
            }
            self.cancel_unwanted();
            self.pass();
        }
    }

    fn submit(&mut self, submission: Submission, subscriber: &Arc<Subscriber>) {
        let Submission { requests, adapter, arrived, is_eager, owner, .. } = submission;
        for (choice, request) in requests.into_iter().enumerate() {
            let mut sequence = Sequence {
                subscriber: subscriber.clone(),
                choice,
                is_eager,
                held: PackedTokens::default(),
                _adapter: adapter.clone(),
                times: Times { arrived, started: None, tokens: None },
            };
            match self.decoder.submit_for(Some(owner), &self.model, request) {
                Ok(id) => drop(self.sequences.insert(id, sequence)),
                Err(error) => sequence.send(Event::Failed(error), None),
            }
        }
    }

    fn cancel_unwanted(&mut self) {
        self.sequences.retain(|id, sequence| {
            let Subscriber { events, cancelled, .. } = &*sequence.subscriber;
            let is_complete = cancelled[sequence.choice].load(Relaxed);
            if is_complete {
                sequence.times.end(&self.metrics);
            } else if !events.is_closed() {
                return true;
            }
            self.decoder.cancel(*id);
            false
        });
    }

    fn pass(&mut self) {
        let begun = Instant::now();
        let events =
            if self.decoder.is_idle() { Vec::new() } else { self.decoder.step(&self.model) };
        let ended = Instant::now();
        *self.shared.stats.lock() = self.decoder.stats();
        events.iter().for_each(|(_, event)| self.shared.faults.observe(event));
        // The answers learn of a fatal error only when the decoder has ended. A fleet then repeats
        // their requests on the next server.
        if self.shared.faults.fatal().is_some() {
            return;
        }
        for (id, event) in events {
            let Some(sequence) = self.sequences.get_mut(&id) else { continue };
            match event {
                Event::Started { .. } => sequence.times.start(begun, &self.metrics),
                Event::Token(_) => sequence.times.token(ended, &self.metrics),
                Event::Finished(_) => sequence.times.end(&self.metrics),
                Event::Prompt(_) | Event::Failed(_) => {}
            }
            let was_last = matches!(event, Event::Finished(_) | Event::Failed(_));
            sequence.send(event, self.decoder.score(id));
            if was_last {
                self.sequences.remove(&id);
            }
        }
    }
}

/// One choice in the decoder.
struct Sequence {
    subscriber: Arc<Subscriber>,
    choice: usize,
    is_eager: bool,
    /// Tokens that were not sent yet.
    held: PackedTokens,
    _adapter: Option<Arc<Resident>>,
    times: Times,
}

impl Sequence {
    fn send(&mut self, event: Event, score: Option<f32>) {
        let Subscriber { events, unread, .. } = &*self.subscriber;
        let news = match event {
            Event::Started { cached_tokens } => Some(News::Started { cached_tokens }),
            Event::Prompt(all) => Some(News::Prompt(all.into_iter().map(|it| (it, 0)).collect())),
            Event::Finished(end) => Some(News::Finished(end, score)),
            Event::Failed(error) => Some(News::Failed(error)),
            Event::Token(token) => {
                self.held.push(&token, 0);
                if !self.is_eager || unread.load(Relaxed) >= UNREAD_MAX {
                    return;
                }
                None
            }
        };
        let tokens = (!self.held.is_empty()).then(|| std::mem::take(&mut self.held));
        for message in tokens.map(Message::Tokens).into_iter().chain(news.map(Message::Other)) {
            unread.fetch_add(1, Relaxed);
            // A client that has gone is noticed before the next pass.
            let _ = events.send((self.choice, message));
        }
    }
}

/// Times of one answer, for the histograms.
struct Times {
    arrived: Instant,
    started: Option<Instant>,
    /// Times of the first token and the latest.
    tokens: Option<(Instant, Instant)>,
}

impl Times {
    fn start(&mut self, now: Instant, metrics: &Metrics) {
        self.started = Some(now);
        metrics.queue_seconds.observe((now - self.arrived).as_secs_f64());
    }

    fn token(&mut self, now: Instant, metrics: &Metrics) {
        if let Some((_, latest)) = &mut self.tokens {
            metrics.inter_token_seconds.observe((now - *latest).as_secs_f64());
            *latest = now;
        } else {
            metrics.first_token_seconds.observe((now - self.arrived).as_secs_f64());
            metrics.prefill_seconds.observe((now - self.started.unwrap_or(now)).as_secs_f64());
            self.tokens = Some((now, now));
        }
    }

    fn end(&self, metrics: &Metrics) {
        metrics.request_seconds.observe(self.arrived.elapsed().as_secs_f64());
        if let Some((first, last)) = self.tokens {
            metrics.decode_seconds.observe((last - first).as_secs_f64());
        }
    }
}
