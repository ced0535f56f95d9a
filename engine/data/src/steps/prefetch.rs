//! Preparation of training steps on a separate thread while the current step is computed.

use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::batch::TokenBatch;
use crate::{BasicError, Cursor, Loader, Result};

/// Number of prepared steps in the queue, in addition to the step that is computed.
const QUEUED_STEPS: usize = 2;

/// Data of one optimizer step.
#[derive(Debug)]
pub struct TokenStep {
    /// Micro-batches or sub-batches; at least one, none empty.
    pub batches: Vec<TokenBatch>,
    /// Position of the next step.
    pub cursor: Cursor,
    /// Completed epochs after this step, with a fraction.
    pub epochs_done: f64,
}

/// A loader that prepares steps in advance.
#[derive(Debug)]
pub struct Prefetcher {
    /// Set to `None` on drop, which ends the thread.
    steps: Option<Receiver<Result<TokenStep>>>,
    thread: Option<JoinHandle<()>>,
    waited: Duration,
}

impl Prefetcher {
    /// Starts a thread that prepares steps from the position of `loader`.
    #[must_use]
    pub fn spawn(mut loader: Loader) -> Self {
        let (send, steps) = sync_channel(QUEUED_STEPS);
        let thread = thread::spawn(move || {
            loop {
                let step = loader.next_batches().map(|batches| TokenStep {
                    batches,
                    cursor: loader.cursor(),
                    epochs_done: loader.epochs_done(),
                });
                let failed = step.is_err();
                if send.send(step).is_err() || failed {
                    break;
                }
            }
        });
        Self { steps: Some(steps), thread: Some(thread), waited: Duration::ZERO }
    }

    /// Returns the total time that steps have waited for their data.
    #[must_use]
    pub fn waited(&self) -> Duration {
        self.waited
    }

    /// Waits for the next step.
    pub fn next_step(&mut self) -> Result<TokenStep> {
        let begun = Instant::now();
        let step = self.steps.as_ref().and_then(|steps| steps.recv().ok());
        self.waited += begun.elapsed();
        step.unwrap_or_else(|| Err(BasicError::internal("the thread that reads rows has ended")))
    }
}

impl Drop for Prefetcher {
    fn drop(&mut self) {
        self.steps = None;
        // A panic of the thread concerns only steps that are no longer needed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use fleetune_spec::recipe::{Batching, Sampling};

    use super::*;
    use crate::{Dataset, Row};

    #[test]
    fn prefetching_keeps_the_order_of_steps() {
        let row = |i| Row { input_ids: vec![i; 4], labels: vec![i64::from(i); 4] };
        let data = Dataset::of(&(0..7).map(row).collect::<Vec<_>>());
        let batching = Batching { micro_batch: 2, accumulation: 2 };
        let mut loader = Loader::new(&data, batching, Sampling::Random, 5);
        let mut prefetcher = Prefetcher::spawn(loader.clone());
        for _ in 0..9 {
            let step = prefetcher.next_step().unwrap();
            assert_eq!(step.batches, loader.next_batches().unwrap());
            assert_eq!((step.cursor, step.epochs_done), (loader.cursor(), loader.epochs_done()));
        }
        assert!(prefetcher.waited() > Duration::ZERO);
    }
}
