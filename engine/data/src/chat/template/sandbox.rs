//! Threads that run templates. Templates come with models and are not trusted, so they run on stacks of known size and
//! for a limited time. Fuel limits the steps of a template, but not the work of one step, such as comparing nested lists.

use std::iter::repeat_with;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use rayon::{ThreadPool, ThreadPoolBuilder};

/// Enough for every template within the limits of [`super::limits`]; a test in [`super::program`] tries the worst.
const STACK_BYTES: usize = 16 << 20;
/// Stacks count towards the memory limit of a process, so their number is limited on machines with many cores.
const THREADS_MAX: usize = 16;
/// Longest time for one run of a template, as a number of slices. If the process is suspended, only one slice is lost.
const SLICE: Duration = Duration::from_millis(100);
const SLICES: u32 = 100;

const ENDLESS: &str = "does not end; use another template";
const FAILS: &str = "makes the template engine fail; use another template";

/// Counts the runs of untrusted code, so that waiting threads can tell one that does not end.
#[derive(Debug, Default)]
pub(super) struct Watch {
    begun: AtomicU64,
    ended: AtomicU64,
    /// `true` after a run that did not end. Its thread is lost, so later work fails at once.
    stuck: AtomicBool,
}

impl Watch {
    /// Runs untrusted code under the time limit.
    pub(super) fn time<T>(&self, code: impl FnOnce() -> T) -> T {
        self.begun.fetch_add(1, Relaxed);
        let result = catch_unwind(AssertUnwindSafe(code));
        self.ended.fetch_add(1, Relaxed);
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Thread pool for untrusted code.
#[derive(Debug)]
pub(super) struct Sandbox {
    threads: ThreadPool,
    slices: u32,
    watch: Arc<Watch>,
}

impl Sandbox {
    pub(super) fn new() -> Result<Self, String> {
        Self::with_time_limit(SLICES)
    }

    fn with_time_limit(slices: u32) -> Result<Self, String> {
        let threads = ThreadPoolBuilder::new()
            .num_threads(rayon::current_num_threads().min(THREADS_MAX))
            .stack_size(STACK_BYTES)
            .thread_name(|i| format!("template-{i}"))
            .build()
            .map_err(|e| format!("cannot start rendering threads: {e}"))?;
        Ok(Self { threads, slices, watch: Arc::default() })
    }

    /// Returns the watch with which work must run its untrusted code.
    pub(super) fn watch(&self) -> Arc<Watch> {
        Arc::clone(&self.watch)
    }

    /// Runs `work` and returns its result, or the reason why there is none.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, &'static str> {
        self.run_all(vec![work]).pop().unwrap_or(Err(FAILS))
    }

    /// Runs each piece of work like [`Self::run`], all on one thread. Waking a thread takes longer
    /// than rendering a short conversation.
    pub(super) fn run_all<T: Send + 'static>(
        &self,
        works: Vec<impl FnOnce() -> T + Send + 'static>,
    ) -> Vec<Result<T, &'static str>> {
        let count = works.len();
        let (send, results) = channel();
        let (running, ended) = channel();
        if !self.watch.stuck.load(Relaxed) {
            self.threads.spawn(move || {
                for work in works {
                    // The receiver is gone if the time limit was exceeded.
                    let _ = send.send(catch_unwind(AssertUnwindSafe(work)).map_err(|_| FAILS));
                }
                drop(running);
            });
            self.wait(&ended);
        }
        results.try_iter().chain(repeat_with(|| Err(ENDLESS))).take(count).collect()
    }

    /// Waits until the sender of `ended` is dropped, or until untrusted code has run for the time
    /// limit without any run of it ending.
    fn wait(&self, ended: &Receiver<()>) {
        let Watch { begun, ended: runs_ended, stuck } = &*self.watch;
        let (mut slices, mut before) = (0, runs_ended.load(Relaxed));
        while ended.recv_timeout(SLICE) == Err(RecvTimeoutError::Timeout) {
            let now = runs_ended.load(Relaxed);
            slices = if now == before && begun.load(Relaxed) > now { slices + 1 } else { 0 };
            before = now;
            if slices == self.slices {
                stuck.store(true, Relaxed);
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_fails_only_its_own_work() {
        let sandbox = Sandbox::new().unwrap();
        let work = |number: u8| {
            let watch = sandbox.watch();
            move || watch.time(|| number.checked_sub(1).expect("on purpose"))
        };
        assert_eq!(sandbox.run_all([8, 0, 3].map(work).into()), [Ok(7), Err(FAILS), Ok(2)]);
    }

    #[test]
    fn endless_template_times_out_once() {
        let sandbox = Sandbox::with_time_limit(1).unwrap();
        let (end, wait) = channel::<()>();
        let watch = sandbox.watch();
        assert_eq!(sandbox.run(move || watch.time(|| wait.recv().is_ok())), Err(ENDLESS));
        assert!(sandbox.run(|| 7).is_err(), "a second one would cost as much again");
        drop(end);
    }
}
