//! Threads with large stacks, shared by all templates of the process. Stacks count towards its memory limit, so a
//! thread starts only when all others are busy.

use std::ops::Deref;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use std::{io, thread};

use fleetune_system::process::ThreadClock;

use super::watch::Runs;

/// Enough for every template within the limits of [`super::limits`]; a test in [`super::program`] tries the worst.
const STACK_BYTES: usize = 16 << 20;
const THREADS_MAX: usize = 16;

type Work = Box<dyn FnOnce() + Send>;

/// Handle of a thread, which ends when the handle is dropped.
#[derive(Debug)]
pub(super) struct Worker {
    works: Sender<Work>,
    clock: Option<ThreadClock>,
    pub(super) runs: Arc<Runs>,
}

impl Worker {
    fn start() -> io::Result<Self> {
        let (works, received) = channel::<Work>();
        let (identify, identity) = channel();
        thread::Builder::new().name("template".into()).stack_size(STACK_BYTES).spawn(
            move || {
                // The receiver waits below.
                let _ = identify.send((ThreadClock::of_this_thread(), Runs::of_this_thread()));
                received.into_iter().for_each(|work| work());
            },
        )?;
        let (clock, runs) = identity.recv().map_err(io::Error::other)?;
        Ok(Self { works, clock, runs })
    }

    /// Starts `work`, which must not panic.
    pub(super) fn spawn(&self, work: impl FnOnce() + Send + 'static) {
        self.works.send(Box::new(work)).expect("the thread lives as long as its handle");
    }

    /// Returns the CPU time that the thread has used, if the system reports it.
    pub(super) fn cpu_time(&self) -> Option<Duration> {
        self.clock.as_ref()?.read()
    }
}

/// Pool whose threads end when its last user is dropped.
#[derive(Debug, Default)]
pub(super) struct Workers {
    state: Mutex<State>,
    returned: Condvar,
}

#[derive(Debug, Default)]
struct State {
    idle: Vec<Worker>,
    busy: usize,
}

impl Workers {
    /// Returns the pool of the process.
    pub(super) fn shared() -> Arc<Self> {
        static POOL: Mutex<Weak<Workers>> = Mutex::new(Weak::new());
        let mut known = locked(&POOL);
        let pool = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&pool);
        pool
    }

    /// Takes an idle thread, starts one, or waits for a busy one.
    ///
    /// # Errors
    /// If the pool has no thread and cannot start one.
    pub(super) fn take(&self) -> io::Result<Busy<'_>> {
        let mut state = locked(&self.state);
        loop {
            if state.idle.is_empty() && state.busy < THREADS_MAX {
                match Worker::start() {
                    Ok(worker) => state.idle.push(worker),
                    Err(error) if state.busy == 0 => return Err(error),
                    Err(_) => {}
                }
            }
            if let Some(worker) = state.idle.pop() {
                state.busy += 1;
                return Ok(Busy { pool: self, worker: Some(worker) });
            }
            state = self.returned.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

/// Thread that returns to its pool when this is dropped.
pub(super) struct Busy<'a> {
    pool: &'a Workers,
    worker: Option<Worker>,
}

impl Busy<'_> {
    /// Removes a thread whose work does not end from the pool.
    pub(super) fn abandon(mut self) {
        self.worker = None;
    }
}

impl Deref for Busy<'_> {
    type Target = Worker;

    fn deref(&self) -> &Worker {
        self.worker.as_ref().expect("it is taken only when the guard is dropped")
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        let mut state = locked(&self.pool.state);
        state.busy -= 1;
        state.idle.extend(self.worker.take());
        self.pool.returned.notify_all();
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_start_only_for_concurrent_work() {
        assert!(Arc::ptr_eq(&Workers::shared(), &Workers::shared()));
        let pool = Workers::default();
        let idle = || locked(&pool.state).idle.len();
        (0..3).for_each(|_| drop(pool.take().unwrap()));
        assert_eq!(idle(), 1);
        drop([pool.take().unwrap(), pool.take().unwrap()]);
        assert_eq!(idle(), 2);
        pool.take().unwrap().abandon();
        assert_eq!(idle(), 1);
    }
}
