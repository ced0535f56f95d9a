//! Record of the untrusted code that a thread runs, from which a waiting thread tells a run that does not end.

use std::cell::OnceCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

thread_local! {
    static RUNS: OnceCell<Arc<Runs>> = const { OnceCell::new() };
}

/// One source of untrusted code.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// `true` after a run that did not end. Its thread is lost, so later work fails at once.
    stuck: AtomicBool,
}

impl Watch {
    /// Runs the code of the template `name` under the time limit.
    pub(super) fn time<T>(self: &Arc<Self>, name: &Arc<str>, code: impl FnOnce() -> T) -> T {
        let Some(runs) = RUNS.with(|it| it.get().cloned()) else { return code() };
        let run = Run { watch: Arc::clone(self), name: Arc::clone(name) };
        let outer = runs.state().present.replace(run);
        let result = catch_unwind(AssertUnwindSafe(code));
        let mut state = runs.state();
        (state.present, state.ended) = (outer, state.ended + 1);
        drop(state);
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.stuck.load(Relaxed)
    }
}

/// A run of untrusted code.
#[derive(Clone, Debug)]
pub(super) struct Run {
    watch: Arc<Watch>,
    name: Arc<str>,
}

impl Run {
    /// Notes that it does not end, and returns the name of its template.
    pub(super) fn give_up(self) -> Arc<str> {
        self.watch.stuck.store(true, Relaxed);
        self.name
    }
}

/// The runs of one thread.
#[derive(Debug, Default)]
pub(super) struct Runs(Mutex<RunsState>);

#[derive(Clone, Debug, Default)]
pub(super) struct RunsState {
    pub(super) ended: u64,
    pub(super) present: Option<Run>,
}

impl Runs {
    /// Starts to record the runs of this thread.
    pub(super) fn of_this_thread() -> Arc<Self> {
        RUNS.with(|it| Arc::clone(it.get_or_init(Arc::default)))
    }

    pub(super) fn are_recorded_here() -> bool {
        RUNS.with(|it| it.get().is_some())
    }

    pub(super) fn state(&self) -> MutexGuard<'_, RunsState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
