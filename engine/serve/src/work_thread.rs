//! A thread for work that takes much memory. glibc gives each thread a heap of its own and reuses
//! freed memory only within it, so a pool of threads would hold the peak several times.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Sender, channel};

use fleetune_model::EngineError;
use tokio::sync::oneshot;

use crate::error::ApiError;

/// Default size of a thread's stack.
pub(crate) const STACK_BYTES: usize = 2 << 20;

type Work<S> = Box<dyn FnOnce(&mut S) + Send>;

/// Handle of a thread that owns an `S`, and ends when the handle is dropped.
pub(crate) struct WorkThread<S>(Sender<Work<S>>);

impl<S: Send + 'static> WorkThread<S> {
    pub(crate) fn start(name: &str, stack_bytes: usize, mut state: S) -> Result<Self, EngineError> {
        let (sender, works) = channel::<Work<S>>();
        let started = std::thread::Builder::new().name(name.into()).stack_size(stack_bytes).spawn(
            move || {
                for work in works {
                    // A panic fails its own work, whose sender it drops.
                    let _ = catch_unwind(AssertUnwindSafe(|| work(&mut state)));
                }
            },
        );
        started.map_err(|error| EngineError::machine(format!("starting a thread: {error}")))?;
        Ok(Self(sender))
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut S) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let (done, result) = oneshot::channel();
        // Either failure to send shows at the other end.
        let _ = self.0.send(Box::new(move |state| drop(done.send(work(state)))));
        result
            .await
            .map_err(|_| ApiError::internal("the request ended by a defect; please report it"))?
    }
}
