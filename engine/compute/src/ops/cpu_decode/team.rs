//! Threads for the parallel regions of a decoding pass.
//!
//! A pass has hundreds of regions of some tens of microseconds, less than it takes to wake a thread.
//! Workers therefore poll for a while before they sleep. There is no barrier: the caller takes all
//! tasks that no worker has started, so it does not wait for a worker that has no core.

use std::any::Any;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fmt, hint, ptr};

use parking_lot::{Condvar, Mutex};

/// Time that a thread polls without a system call.
const SPIN: Duration = Duration::from_micros(30);
/// Time that a worker polls before it sleeps. It covers the sampling between two passes.
const POLL: Duration = Duration::from_millis(1);
/// Time that the caller polls for the last tasks before it gives its core to their workers.
const PATIENCE: Duration = Duration::from_micros(200);

/// A value on cache lines of its own.
#[derive(Default)]
#[repr(align(128))]
struct Padded<T>(T);

/// The tasks of one call, in one share of neighbouring tasks for each thread. Neighbours read
/// neighbouring memory, so what one task prefetches is used by the next.
struct Region<'a> {
    task: &'a (dyn Fn(usize) + Sync),
    tasks: usize,
    shares: usize,
    panic: Mutex<Option<Box<dyn Any + Send>>>,
}

#[derive(Default)]
struct SharedState {
    /// The open region, or null. A worker may use it only while it is counted in `inside`.
    region: AtomicPtr<Region<'static>>,
    /// Number of regions so far.
    opened: AtomicUsize,
    inside: AtomicUsize,
    /// The next task of each share.
    next: Vec<Padded<AtomicUsize>>,
    /// Whether the caller sleeps on `left`.
    waiting: AtomicBool,
    left: (Mutex<()>, Condvar),
    stopped: AtomicBool,
}

/// The calling thread and its workers.
pub(super) struct Team {
    shared: Arc<SharedState>,
    workers: Vec<JoinHandle<()>>,
    /// Held by the caller whose region is open.
    turn: Mutex<()>,
}

/// Divides `range` into parts of at most `size`.
pub(crate) fn parts(range: Range<usize>, size: usize) -> impl Iterator<Item = Range<usize>> {
    let end = range.end;
    range.step_by(size).map(move |first| first..end.min(first + size))
}

/// Polls until `done` or for `limit`, and returns `done`.
fn poll(limit: Duration, done: impl Fn() -> bool) -> bool {
    let mut begun = None;
    loop {
        for _ in 0..16 {
            if done() {
                return true;
            }
            hint::spin_loop();
        }
        let waited = begun.get_or_insert_with(Instant::now).elapsed();
        if waited > limit {
            return false;
        } else if waited > SPIN {
            thread::yield_now();
        }
    }
}

impl SharedState {
    /// Runs the tasks of the share `own`, then those that are left of the others.
    fn work(&self, region: &Region<'_>, own: usize) {
        let work = || {
            for share in (own..region.shares).chain(0..own) {
                let end = (share + 1) * region.tasks / region.shares;
                // A finished share is only read, so that threads do not pass its counter around.
                let next = |task: usize| (task < end).then_some(task + 1);
                let claim = || self.next[share].0.try_update(Relaxed, Relaxed, next).ok();
                std::iter::from_fn(claim).for_each(region.task);
            }
        };
        if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
            *region.panic.lock() = Some(panic);
        }
    }

    fn serve(&self, own: usize) {
        let (mut seen, mut worked) = (0, Instant::now());
        while !self.stopped.load(SeqCst) {
            let limit = POLL.saturating_sub(worked.elapsed());
            if !poll(limit, || self.opened.load(SeqCst) != seen) {
                thread::park();
                worked = Instant::now();
                continue;
            }
            seen = self.opened.load(SeqCst);
            self.inside.fetch_add(1, SeqCst);
            // SAFETY: the caller removes its region and then waits until no worker is inside.
            let region = unsafe { self.region.load(SeqCst).as_ref() };
            if let Some(region) = region.filter(|region| own < region.shares) {
                self.work(region, own);
                worked = Instant::now();
            }
            if self.inside.fetch_sub(1, SeqCst) == 1 && self.waiting.load(SeqCst) {
                let _asleep = self.left.0.lock();
                self.left.1.notify_one();
            }
        }
    }

    fn wait_until_empty(&self) {
        let empty = || self.inside.load(SeqCst) == 0;
        if !poll(PATIENCE, empty) {
            let mut asleep = self.left.0.lock();
            self.waiting.store(true, SeqCst);
            self.left.1.wait_while(&mut asleep, |()| !empty());
            self.waiting.store(false, SeqCst);
        }
    }
}

impl Team {
    /// Starts `threads − 1` workers, or as many as the system allows.
    pub(super) fn new(threads: usize) -> Self {
        let next = (0..threads).map(|_| Padded::default()).collect();
        let shared = Arc::new(SharedState { next, ..SharedState::default() });
        let start = |own: usize| {
            let shared = shared.clone();
            let started =
                thread::Builder::new().name("decode".into()).spawn(move || shared.serve(own));
            started.inspect_err(|error| tracing::warn!(%error, "decoding on {own} threads")).ok()
        };
        let workers = (1..threads).map_while(start).collect();
        Self { shared, workers, turn: Mutex::new(()) }
    }

    /// Calls `task` with every index below `tasks`, and returns when all calls have ended. While the
    /// team works for another caller, this one runs its tasks alone. A panic reaches the caller.
    pub(super) fn run(&self, tasks: usize, task: &(dyn Fn(usize) + Sync)) {
        let (shared, shares) = (&*self.shared, tasks.min(self.workers.len() + 1));
        let Some(_turn) = (shares > 1).then(|| self.turn.try_lock()).flatten() else {
            return (0..tasks).for_each(task);
        };
        let region = Region { task, tasks, shares, panic: Mutex::new(None) };
        for (share, next) in shared.next[..shares].iter().enumerate() {
            next.0.store(share * tasks / shares, Relaxed);
        }
        shared.region.store(ptr::from_ref(&region).cast_mut().cast(), SeqCst);
        shared.opened.fetch_add(1, SeqCst);
        self.workers[..shares - 1].iter().for_each(|worker| worker.thread().unpark());
        shared.work(&region, 0);
        shared.region.store(ptr::null_mut(), SeqCst);
        shared.wait_until_empty();
        if let Some(panic) = region.panic.into_inner() {
            resume_unwind(panic);
        }
    }

    /// Calls `task` with the offset and the elements of each chunk of `size` elements.
    pub(super) fn chunks<T: Send>(
        &self,
        elements: &mut [T],
        size: usize,
        task: impl Fn(usize, &mut [T]) + Sync,
    ) {
        let chunks: Vec<_> = elements.chunks_mut(size).map(Mutex::new).collect();
        self.run(chunks.len(), &|index| task(index * size, &mut chunks[index].lock()));
    }
}

impl Drop for Team {
    fn drop(&mut self) {
        self.shared.stopped.store(true, SeqCst);
        for worker in self.workers.drain(..) {
            worker.thread().unpark();
            // A worker catches the panics of its tasks.
            let _ = worker.join();
        }
    }
}

impl fmt::Debug for Team {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Team({})", self.workers.len() + 1)
    }
}
