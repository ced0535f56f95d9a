//! Threads that parse, tokenise and compile requests. Each takes one request at a time, and cheap
//! requests never queue behind expensive ones.

use std::sync::Arc;

use fleetune_model::EngineError;
use tokio::sync::Mutex;

use super::schema_cost;
use crate::error::ApiError;
use crate::work_thread::{STACK_BYTES, WorkThread};

/// Limits of an [`Effort`] that does not count as large.
const SMALL_TEXT_BYTES: usize = 32 << 20;
const SMALL_GRAMMAR_BYTES: usize = 8 << 20;

/// Estimated peak memory of one step of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effort {
    /// For parsing, rendering and tokenising.
    pub(crate) text_bytes: usize,
    /// For compiling; 0 without a grammar.
    pub(crate) grammar_bytes: usize,
    /// Whether it decodes images, of which a small file can take seconds.
    pub(crate) has_images: bool,
}

impl Effort {
    pub(crate) fn of_text(text_bytes: usize) -> Self {
        Self { text_bytes, grammar_bytes: 0, has_images: false }
    }
}

pub(crate) struct Workers {
    plain: Worker,
    grammars: Worker,
    large: Worker,
}

struct Worker {
    thread: WorkThread<()>,
    /// Locks by the hash of a caller. Each caller has one request at the thread, so they alternate.
    callers: [Arc<Mutex<()>>; 32],
}

impl Workers {
    pub(crate) fn start() -> Result<Self, EngineError> {
        let worker = |name, stack_bytes| {
            WorkThread::start(name, stack_bytes, ())
                .map(|thread| Worker { thread, callers: Default::default() })
        };
        Ok(Self {
            plain: worker("requests", STACK_BYTES)?,
            grammars: worker("grammars", schema_cost::STACK_BYTES)?,
            large: worker("large requests", schema_cost::STACK_BYTES)?,
        })
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        caller: u64,
        effort: Effort,
        work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let worker = match (effort.text_bytes, effort.grammar_bytes) {
            _ if effort.has_images => &self.large,
            (..=SMALL_TEXT_BYTES, 0) => &self.plain,
            (..=SMALL_TEXT_BYTES, ..=SMALL_GRAMMAR_BYTES) => &self.grammars,
            _ => &self.large,
        };
        let lock =
            worker.callers[caller as usize % worker.callers.len()].clone().lock_owned().await;
        let work = move |(): &mut ()| {
            let _lock = lock;
            work()
        };
        worker.thread.run(work).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_large_schema_delays_no_small_request() {
        let workers = Workers::start().unwrap();
        let effort = |grammar_bytes| Effort { grammar_bytes, ..Effort::of_text(1000) };
        let (release, released) = std::sync::mpsc::channel();
        let block = move || Ok(released.recv_timeout(Duration::from_secs(60)));
        let small = async {
            for grammar_bytes in [0, 100_000] {
                workers.run(0, effort(grammar_bytes), || Ok(())).await.unwrap();
            }
            release.send(()).unwrap();
        };
        let (large, ()) = tokio::join!(workers.run(0, effort(100 << 20), block), small);
        assert_eq!(large, Ok(Ok(())));
    }
}
