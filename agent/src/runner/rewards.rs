//! Relay of `command` and `http` rewards. A trainer can neither read the owner's programs nor open
//! a connection, so its parent scores the answers.
//!
//! ```text
//!   trainer ──stdout: answers──▶ thread ──▶ programs and servers of the parent's own recipe
//!           ◀──stdin: scores────
//! ```
//!
//! A request holds only answers, so a trainer cannot choose a program or a URL.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc as std_mpsc};
use std::time::Instant;
use std::{io, thread};

use fleetune_rewards::Externals;
use fleetune_shared::recipe::reward::Reward;
use fleetune_shared::{RewardRequest, Scores};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::order::ScoresReply;

/// Rewards of a trainer's recipe, with the working folder of their programs.
#[derive(Clone, Copy)]
pub(crate) struct RewardSetup<'a> {
    pub(crate) rewards: &'a [Reward],
    pub(crate) folder: &'a Path,
}

/// State that the relay shares with its thread.
#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    scoring: AtomicBool,
    scored_at: Mutex<Option<Instant>>,
}

/// Thread that scores the answers of one trainer. Dropping it waits until its programs have ended.
#[derive(Debug)]
pub(super) struct RewardRelay {
    shared: Arc<Shared>,
    requests: std_mpsc::SyncSender<Vec<u8>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl RewardRelay {
    /// Starts the thread, which sends its replies to `stdin`. Returns `None` if the recipe has no
    /// external rewards.
    pub(super) fn start(
        setup: RewardSetup<'_>,
        stdin: mpsc::Sender<String>,
    ) -> io::Result<Option<Self>> {
        if setup.rewards.iter().all(|reward| reward.external().is_none()) {
            return Ok(None);
        }
        let mut externals =
            Externals::new(setup.rewards, setup.folder).map_err(|error| error.to_string());
        // A trainer waits for each reply.
        let (requests, inbox) = std_mpsc::sync_channel::<Vec<u8>>(1);
        let shared = Arc::<Shared>::default();
        let own = Arc::clone(&shared);
        let relay = move || {
            let stop = || own.stop.load(Ordering::Relaxed);
            while let Some(request) = inbox.recv().ok().filter(|_| !stop()) {
                own.scoring.store(true, Ordering::Relaxed);
                let scored = match &mut externals {
                    Ok(externals) => score(externals, request, &stop),
                    Err(why) => Err(why.clone()),
                };
                *own.scored_at.lock() = Some(Instant::now());
                own.scoring.store(false, Ordering::Relaxed);
                let reply: Option<ScoresReply> = scored.transpose();
                let Some(Ok(line)) = reply.as_ref().map(serde_json::to_string) else { return };
                // The queue is full only if the trainer does not read its replies.
                if stdin.try_send(line).is_err() || stop() {
                    return;
                }
            }
        };
        let thread = Some(thread::Builder::new().name("rewards".into()).spawn(relay)?);
        Ok(Some(Self { shared, requests, thread }))
    }

    /// Returns the queue for the trainer's requests, each a [`RewardRequest`] as JSON.
    pub(super) fn requests(&self) -> std_mpsc::SyncSender<Vec<u8>> {
        self.requests.clone()
    }

    /// Returns the last time at which the trainer waited for scores.
    pub(super) fn last_wait(&self) -> Option<Instant> {
        let runs = self.thread.as_ref().is_some_and(|thread| !thread.is_finished());
        let waits = runs && self.shared.scoring.load(Ordering::Relaxed);
        if waits { Some(Instant::now()) } else { *self.shared.scored_at.lock() }
    }

    /// Abandons the current request and ends the programs, without waiting for that.
    pub(super) fn stop(&self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        // Wakes the thread. If the queue is full, it wakes anyway.
        let _ = self.requests.try_send(Vec::new());
    }
}

impl Drop for RewardRelay {
    fn drop(&mut self) {
        self.stop();
        // A panic of the thread was printed already.
        let _ = self.thread.take().map(thread::JoinHandle::join);
    }
}

/// Scores a request; `None` after a stop.
fn score(
    externals: &mut Externals,
    json: Vec<u8>,
    stop: &(dyn Fn() -> bool + Sync),
) -> Result<Option<Vec<Scores>>, String> {
    let request: RewardRequest = serde_json::from_slice(&json)
        .map_err(|error| format!("the trainer's request for rewards: {error}"))?;
    drop(json);
    externals.score(&request, stop).map_err(|error| error.to_string())
}
