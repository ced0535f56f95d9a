//! Relay of tools. A trainer starts no program, so its parent runs them; `crate::tool_pipe` is the
//! trainer's end.
//!
//! ```text
//!   trainer ──stdout: requests──▶ intake ──▶ tools of the parent's own recipe
//!           ◀──stdin: replies──── thread ◀──
//! ```
//!
//! A request names only a tool of that recipe. The tools limit what they hold for a trainer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fleetune_rewards::tools::runner::PythonTools;
use fleetune_rewards::tools::toolbox::ToolRunner;
use parking_lot::Mutex;
use tokio::sync::mpsc::Sender;
use tokio::sync::mpsc::error::TrySendError;

use super::output::TrainerOutput;
use super::rewards::RewardSetup;
use crate::order::{TOOLS, ToolsReply, ToolsRequest};

/// Longest time between two looks at a stop request.
const POLL: Duration = Duration::from_millis(20);
/// Time after which a full queue is tried again.
const RETRY: Duration = Duration::from_millis(1);

/// Owner of the tools of one trainer. Dropping it waits until their processes have ended.
pub(super) struct ToolRelay(Arc<ToolIntake>);

/// Receiver of a trainer's requests.
pub(super) struct ToolIntake {
    setup: RewardSetup,
    stdin: Sender<String>,
    log: Sender<TrainerOutput>,
    stop: Arc<AtomicBool>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// Present while the tools run.
    tools: Mutex<Option<Arc<PythonTools>>>,
    /// Reason why a request could not be read, which the thread reports.
    refusal: Mutex<Option<String>>,
    is_starting: AtomicBool,
    worked_at: Mutex<Option<Instant>>,
}

impl ToolRelay {
    /// Prepares the relay. Nothing runs until the trainer asks for its tools.
    pub(super) fn new(
        setup: RewardSetup,
        stdin: Sender<String>,
        log: Sender<TrainerOutput>,
    ) -> Self {
        Self(Arc::new(ToolIntake {
            setup,
            stdin,
            log,
            stop: Arc::default(),
            thread: Mutex::default(),
            tools: Mutex::default(),
            refusal: Mutex::default(),
            is_starting: AtomicBool::new(false),
            worked_at: Mutex::default(),
        }))
    }

    pub(super) fn intake(&self) -> Arc<ToolIntake> {
        Arc::clone(&self.0)
    }

    /// Returns the last time at which the tools worked. That work has its own time limits, and an open
    /// episode alone is no work, so a trainer that hangs still falls silent.
    pub(super) fn last_wait(&self) -> Option<Instant> {
        match self.0.is_starting.load(Ordering::Relaxed) {
            true => Some(Instant::now()),
            false => *self.0.worked_at.lock(),
        }
    }

    /// Abandons all requests and ends the tools, without waiting for that.
    pub(super) fn stop(&self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

impl Drop for ToolRelay {
    fn drop(&mut self) {
        self.stop();
        let thread = self.0.thread.lock().take();
        // A panic of the thread was printed already.
        let _ = thread.map(JoinHandle::join);
    }
}

impl std::fmt::Debug for ToolRelay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ToolRelay")
    }
}

impl ToolIntake {
    /// Takes a [`ToolsRequest`] as JSON. It may block while the log is full.
    pub(super) fn submit(self: &Arc<Self>, json: &[u8]) {
        match serde_json::from_slice(json) {
            Ok(ToolsRequest::Start) => self.start(),
            Ok(ToolsRequest::Episode(episode, request)) => {
                if let Some(tools) = &*self.tools.lock() {
                    // The thread gets the same error, and reports it.
                    let _ = tools.send(episode, request);
                }
            }
            Err(error) => {
                *self.refusal.lock() = Some(format!("the trainer's request for tools: {error}"));
            }
        }
    }

    fn start(self: &Arc<Self>) {
        let mut thread = self.thread.lock();
        if thread.is_some() || self.is_stopped() {
            return;
        }
        let own = Arc::clone(self);
        match thread::Builder::new().name("tool relay".into()).spawn(move || own.run()) {
            Ok(started) => *thread = Some(started),
            Err(error) => self.reply(&ToolsReply::Failed(format!("tools: no thread: {error}"))),
        }
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn run(&self) {
        let (lines, stop) = (self.log.clone(), Arc::clone(&self.stop));
        let log = move |line| send_unless(&stop, &lines, TrainerOutput::log(line));
        self.is_starting.store(true, Ordering::Relaxed);
        let started = self.setup.start_tools(log, &|| self.is_stopped());
        *self.worked_at.lock() = Some(Instant::now());
        self.is_starting.store(false, Ordering::Relaxed);
        let relayed = started.map(Arc::new).and_then(|tools| {
            *self.tools.lock() = Some(Arc::clone(&tools));
            let relayed = self.relay_replies(&tools);
            // The last reference ends the tools here, so their log is complete before an error follows.
            *self.tools.lock() = None;
            relayed
        });
        if let Err(message) = relayed
            && !self.is_stopped()
        {
            self.reply(&ToolsReply::Failed(message));
        }
    }

    fn relay_replies(&self, tools: &PythonTools) -> Result<(), String> {
        self.reply(&ToolsReply::Started(tools.description().clone()));
        while !self.is_stopped() {
            self.refusal.lock().take().map_or(Ok(()), Err)?;
            let reply = tools.receive(POLL).map_err(|error| error.to_string())?;
            if reply.is_some() || tools.is_busy() {
                *self.worked_at.lock() = Some(Instant::now());
            }
            if let Some((episode, reply)) = reply {
                self.reply(&ToolsReply::Episode(episode, reply));
            }
        }
        Ok(())
    }

    fn reply(&self, reply: &ToolsReply) {
        let json = serde_json::to_string(reply).expect("all keys of a reply are strings");
        send_unless(&self.stop, &self.stdin, format!("{TOOLS}{json}"));
    }
}

/// Waits for room in a queue until `stop`. The task that empties the queue may be the one that waits
/// for the relay's end, so a blocking send could last for ever.
fn send_unless<T>(stop: &AtomicBool, queue: &Sender<T>, mut item: T) {
    while let Err(TrySendError::Full(again)) = queue.try_send(item) {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        item = again;
        thread::sleep(RETRY);
    }
}
