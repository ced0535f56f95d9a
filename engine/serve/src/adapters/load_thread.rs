//! The thread on which all adapters are loaded. glibc gives each thread a heap of its own and reuses
//! freed memory only within it, so loads on a pool of threads would hold the cache's size several times.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Sender, channel};

use tokio::sync::oneshot;

use super::loader::Loader;
use crate::error::ApiError;

type Work = Box<dyn FnOnce(&mut Loader) + Send>;

/// Handle of the thread, which ends when the handle is dropped.
pub(crate) struct LoadThread(Sender<Work>);

impl LoadThread {
    pub(crate) fn start(mut loader: Loader) -> io::Result<Self> {
        let (sender, works) = channel::<Work>();
        std::thread::Builder::new().name("adapters".into()).spawn(move || {
            for work in works {
                // A panic fails its own load, whose sender it drops.
                let _ = catch_unwind(AssertUnwindSafe(|| work(&mut loader)));
            }
        })?;
        Ok(Self(sender))
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Loader) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let (done, result) = oneshot::channel();
        // Either failure to send shows at the other end.
        let _ = self.0.send(Box::new(move |loader| drop(done.send(work(loader)))));
        result
            .await
            .map_err(|_| ApiError::internal("loading ended by a defect; please report it"))?
    }
}
