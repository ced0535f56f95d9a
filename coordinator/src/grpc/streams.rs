//! The limit of open streams, which all routes of clients share.

use std::sync::Arc;

use tokio::sync::{Semaphore, mpsc};
use tonic::Status;

use super::service::Reply;
use super::{ANSWERS_WAITING_MAX, Stream};
use crate::error::Error;
use crate::tasks::spawn;

const WATCHERS_MAX: usize = 4096;

#[derive(Clone)]
pub(super) struct Streams(Arc<Semaphore>);

impl Streams {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(WATCHERS_MAX)))
    }

    /// Starts a task that sends a stream. Returns an error if too many streams are open.
    pub(super) fn spawn<T, F>(
        &self,
        task: impl FnOnce(mpsc::Sender<Result<T, Status>>) -> F,
    ) -> Reply<Stream<T>>
    where
        T: Send + 'static,
        F: Future + Send + 'static,
    {
        let permit = Arc::clone(&self.0).try_acquire_owned().map_err(|_| Error::Busy)?;
        let (sender, receiver) = mpsc::channel(ANSWERS_WAITING_MAX);
        let task = task(sender);
        spawn(async move {
            let _permit = permit;
            // The client sees every error as the end of the stream.
            task.await;
        });
        Ok(Stream::new(receiver))
    }
}
