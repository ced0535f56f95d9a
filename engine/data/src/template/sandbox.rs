//! Threads that run templates. Templates come with models and are not trusted, so they run on stacks of known size and
//! for a limited time. Fuel limits the steps of a template, but not the work of one step, such as comparing nested lists.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use rayon::{ThreadPool, ThreadPoolBuilder};

/// Enough for every template within the limits of [`super::limits`]; a test in [`super::program`] tries the worst.
const STACK_BYTES: usize = 16 << 20;
/// Stacks count towards the memory limit of a process, so their number is limited on machines with many cores.
const THREADS_MAX: usize = 16;
/// Longest time for one call, as a number of slices. If the process is suspended, only one slice is lost.
const SLICE: Duration = Duration::from_millis(100);
const SLICES: u32 = 100;

/// Thread pool for untrusted code.
#[derive(Debug)]
pub(super) struct Sandbox {
    threads: ThreadPool,
    slices: u32,
    /// `true` after a call that did not end. Its thread is lost, so later calls fail at once.
    stuck: AtomicBool,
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
        Ok(Self { threads, slices, stuck: AtomicBool::new(false) })
    }

    /// Runs `work` and returns its result, or the reason why there is none.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, &'static str> {
        const ENDLESS: &str = "does not end; use another template";
        if self.stuck.load(Ordering::Relaxed) {
            return Err(ENDLESS);
        }
        let (send, result) = sync_channel(1);
        self.threads.spawn(move || {
            // The receiver is gone if the time limit was exceeded.
            let _ = send.send(catch_unwind(AssertUnwindSafe(work)));
        });
        for _ in 0..self.slices {
            match result.recv_timeout(SLICE) {
                Ok(Ok(done)) => return Ok(done),
                Ok(Err(_)) | Err(RecvTimeoutError::Disconnected) => {
                    return Err("makes the template engine fail; use another template");
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
        self.stuck.store(true, Ordering::Relaxed);
        Err(ENDLESS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_template_times_out_once() {
        let sandbox = Sandbox::new().unwrap();
        assert_eq!(sandbox.run(|| 7), Ok(7));
        assert!(sandbox.run(|| panic!("on purpose")).unwrap_err().contains("engine fail"));
        let sandbox = Sandbox::with_time_limit(1).unwrap();
        let (end, wait) = std::sync::mpsc::channel::<()>();
        let endless = sandbox.run(move || wait.recv().is_ok());
        assert!(endless.unwrap_err().contains("does not end"));
        assert!(sandbox.run(|| 7).is_err(), "a second one would cost as much again");
        drop(end);
    }
}
