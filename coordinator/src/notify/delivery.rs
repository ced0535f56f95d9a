//! The thread that starts attempts when they are due, and records their ends.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use fleetune_http::Poster;
use fleetune_shared::{JobId, NotifyTarget};
use parking_lot::Mutex;

use super::message::Message;
use super::outbox::{Outbox, Receiver};
use super::transport::{SendError, send};

/// Message for one receiver.
#[derive(Clone)]
pub(super) struct Delivery {
    /// Line that records the end of the delivery.
    pub(super) record: String,
    /// Job whose log reports a failure.
    pub(super) job: Option<JobId>,
    pub(super) target: NotifyTarget,
    pub(super) message: Message,
}

enum Event {
    Queued(Receiver, Box<Delivery>),
    Attempted(Receiver, Result<(), SendError>),
    Stop,
}

/// Handle of the thread, which runs as long as this value exists.
pub(super) struct Deliveries {
    events: mpsc::Sender<Event>,
    /// Lines for the logs of jobs whose message was not delivered.
    pub(super) failures: tokio::sync::mpsc::UnboundedReceiver<(JobId, String)>,
}

impl Deliveries {
    /// Starts the thread. It appends the records of ended deliveries to a file.
    pub(super) fn start(records: PathBuf) -> Self {
        let (events, queue) = mpsc::channel();
        let (failed, failures) = tokio::sync::mpsc::unbounded_channel();
        let own = events.clone();
        thread::spawn(move || {
            run(&queue, &own, &records, |job, text| _ = failed.send((job, text)));
        });
        Self { events, failures }
    }

    pub(super) fn push(&self, receiver: Receiver, delivery: Delivery) {
        let _ = self.events.send(Event::Queued(receiver, Box::new(delivery)));
    }
}

impl Drop for Deliveries {
    fn drop(&mut self) {
        let _ = self.events.send(Event::Stop);
    }
}

fn run(
    queue: &mpsc::Receiver<Event>,
    events: &mpsc::Sender<Event>,
    records: &Path,
    report: impl Fn(JobId, String),
) {
    let (poster, mut outbox) = (Poster::default(), Outbox::new());
    loop {
        let now = Instant::now();
        while let Some((receiver, delivery)) = outbox.begin(now) {
            attempt(poster.clone(), receiver, delivery, events);
        }
        match queue.recv_timeout(outbox.next_due().map_or(Duration::MAX, |(due, _)| due - now)) {
            Ok(Event::Queued(receiver, delivery)) => {
                outbox.push(receiver, *delivery, Instant::now());
            }
            Ok(Event::Attempted(receiver, sent)) => {
                let retry = sent.as_ref().err().and_then(|error| error.retry);
                let Some(ended) = outbox.end(&receiver, retry, Instant::now()) else { continue };
                record(records, &ended.record);
                if let Err(SendError { why, .. }) = sent {
                    let whose = if receiver.user.is_some() { "recipe" } else { "fleet" };
                    let text = format!(
                        "the notification was not delivered to the {whose}'s receiver: {why}"
                    );
                    tracing::warn!(about = ended.record, "{text}");
                    if let Some(job) = ended.job {
                        report(job, text);
                    }
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Ok(Event::Stop) | Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Makes an attempt on a thread of its own.
fn attempt(poster: Poster, receiver: Receiver, delivery: Delivery, events: &mpsc::Sender<Event>) {
    let events = events.clone();
    let end = move |sent| _ = events.send(Event::Attempted(receiver, sent));
    let end_early = end.clone();
    let sending = move || end(send(&poster, &delivery.target, &delivery.message));
    if let Err(error) = thread::Builder::new().spawn(sending) {
        end_early(Err(error.into()));
    }
}

/// Number of records that this process has written. It is locked while their file is changed.
static RECORDS_WRITTEN: Mutex<u64> = Mutex::new(0);

pub(crate) fn records_written() -> u64 {
    *RECORDS_WRITTEN.lock()
}

/// Calls `change`, which may replace the file of records, while none is written to it.
pub(crate) fn edit_records<T>(change: impl FnOnce() -> T) -> T {
    let _turn = RECORDS_WRITTEN.lock();
    change()
}

fn record(path: &Path, line: &str) {
    let mut written = RECORDS_WRITTEN.lock();
    *written += 1;
    let file = File::options().create(true).append(true).open(path);
    if let Err(error) = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes())) {
        tracing::warn!(%error, "a notification may be repeated after a restart");
    }
}
