//! Threads that run templates. Templates come with models and are not trusted, so they run on stacks of known size and
//! for a limited time. Fuel limits the steps of a template, but not the work of one step, such as comparing nested lists.

use std::iter::repeat_with;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use super::watch::{Runs, RunsState, Watch};
use super::workers::{Worker, Workers};

/// CPU time for one run of a template. Time in which a busy machine does not run it does not count.
pub const CPU_TIME_MAX: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

const NO_THREAD: &str = "cannot run, because no thread can be started; free some memory";
const ENDLESS: &str = "does not end; use another template";
const FAILS: &str = "makes the template engine fail; use another template";

/// Runs trusted `work` on a template thread, so that `work` renders templates without a second thread. Waking a
/// thread takes longer than rendering a row.
///
/// # Errors
/// With a message if a template does not end. `work` is then lost, with all that it owns.
pub(crate) fn host<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let sandbox = Sandbox::new()?;
    let (mut results, endless) = sandbox.run_watched(vec![|| catch_unwind(AssertUnwindSafe(work))]);
    match results.pop().unwrap_or(Err(FAILS)) {
        Ok(result) => Ok(result.unwrap_or_else(|panic| resume_unwind(panic))),
        Err(why) => Err(format!("{}: {why}", endless.as_deref().unwrap_or("a template"))),
    }
}

/// Runner of one source of untrusted code.
#[derive(Debug)]
pub(super) struct Sandbox {
    workers: Arc<Workers>,
    cpu_time_max: Duration,
    watch: Arc<Watch>,
}

impl Sandbox {
    pub(super) fn new() -> Result<Self, String> {
        Self::with_time_limit(CPU_TIME_MAX)
    }

    fn with_time_limit(cpu_time_max: Duration) -> Result<Self, String> {
        let workers = Workers::shared();
        if !Runs::are_recorded_here() {
            workers.take().map_err(|e| format!("cannot start rendering threads: {e}"))?;
        }
        Ok(Self { workers, cpu_time_max, watch: Arc::default() })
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
        self.run_watched(works).0
    }

    /// Returns what [`Self::run_all`] does, and the name of a template that has not ended.
    fn run_watched<T: Send + 'static>(
        &self,
        works: Vec<impl FnOnce() -> T + Send + 'static>,
    ) -> (Vec<Result<T, &'static str>>, Option<Arc<str>>) {
        let count = works.len();
        let all_fail = |why| (repeat_with(|| Err(why)).take(count).collect(), None);
        if self.watch.is_stuck() {
            return all_fail(ENDLESS);
        }
        let run = |work| catch_unwind(AssertUnwindSafe(work)).map_err(|_| FAILS);
        let results = works.into_iter().map(run);
        if Runs::are_recorded_here() {
            // The caller of `host` watches this thread.
            return (results.collect(), None);
        }
        let Ok(worker) = self.workers.take() else { return all_fail(NO_THREAD) };
        let (send, received) = channel();
        let (running, ended) = channel();
        worker.spawn(move || {
            for result in results {
                // The receiver is gone if the time limit was exceeded.
                let _ = send.send(result);
            }
            drop(running);
        });
        let endless = self.wait(&worker, &ended);
        if endless.is_some() {
            worker.abandon();
        }
        (received.try_iter().chain(repeat_with(|| Err(ENDLESS))).take(count).collect(), endless)
    }

    /// Waits until the sender of `ended` is dropped. Returns the name of a template if one run of it reaches the
    /// time limit first.
    fn wait(&self, worker: &Worker, ended: &Receiver<()>) -> Option<Arc<str>> {
        let (mut clock, mut progress_at, mut runs_before) = (Duration::ZERO, Duration::ZERO, None);
        while ended.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // Without `/proc`, the time of waiting counts.
            clock = worker.cpu_time().unwrap_or(clock + CHECK_INTERVAL);
            let RunsState { ended: runs, present } = worker.runs.state().clone();
            match present.filter(|_| runs_before == Some(runs)) {
                None => (progress_at, runs_before) = (clock, Some(runs)),
                Some(run) if clock >= progress_at + self.cpu_time_max => {
                    return Some(run.give_up());
                }
                Some(_) => {}
            }
        }
        None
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
            move || watch.time(&"t".into(), || number.checked_sub(1).expect("on purpose"))
        };
        assert_eq!(sandbox.run_all([8, 0, 3].map(work).into()), [Ok(7), Err(FAILS), Ok(2)]);
    }

    #[test]
    fn endless_template_times_out_once() {
        let sandbox = Sandbox::with_time_limit(CHECK_INTERVAL).unwrap();
        let (end, wait) = channel::<()>();
        let watch = sandbox.watch();
        let spin = move || while wait.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {};
        assert_eq!(sandbox.run(move || watch.time(&"t".into(), spin)), Err(ENDLESS));
        assert_eq!(Sandbox::new().unwrap().run(|| 7), Ok(7), "other templates still run");
        assert!(sandbox.run(|| 7).is_err(), "a second one would cost as much again");
        drop(end);
    }

    #[test]
    fn hosted_work_renders_on_its_own_thread() {
        let (sandbox, thread) = (Sandbox::new().unwrap(), || std::thread::current().id());
        let (outer, inner) = host(move || (thread(), sandbox.run(thread))).unwrap();
        assert!(inner == Ok(outer) && outer != thread());
    }

    #[test]
    fn an_endless_template_within_other_work_is_named_and_never_runs_again() {
        let (outer, inner) = (Sandbox::with_time_limit(CHECK_INTERVAL).unwrap(), Sandbox::new());
        let (inner, (end, wait)) = (Arc::new(inner.unwrap()), channel::<()>());
        let (own, watch) = (Arc::clone(&inner), inner.watch());
        let spin = move || while wait.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {};
        let work = move || own.run(move || watch.time(&"inner".into(), spin));
        assert_eq!(outer.run_watched(vec![work]), (vec![Err(ENDLESS)], Some("inner".into())));
        assert_eq!((inner.run(|| 7), outer.run(|| 7)), (Err(ENDLESS), Ok(7)));
        drop(end);
    }

    #[test]
    fn time_off_the_cpu_does_not_count() {
        let sandbox = Sandbox::with_time_limit(CHECK_INTERVAL).unwrap();
        let watch = sandbox.watch();
        let pause = || std::thread::sleep(4 * CHECK_INTERVAL);
        assert_eq!(sandbox.run(move || watch.time(&"t".into(), pause)), Ok(()));
    }
}
