//! Progress of an attempt's long work: lines in the job's log, and signs that a trainer advances.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fleetune_shared::{TrainerEvent, phase};
use tokio::time::timeout_at;

use super::{AttemptReporter, TrainerOutput};

/// Runs `work`, which counts up to `total` in the counter that it gets, and logs its progress under
/// `name` if it takes long.
pub(super) async fn with_progress<T, F: Future<Output = T>>(
    reporter: &AttemptReporter,
    (name, total): (&str, u64),
    work: impl FnOnce(Arc<AtomicU64>) -> F,
) -> T {
    let (begun, done) = (Instant::now(), Arc::<AtomicU64>::default());
    let mut work = pin!(work(Arc::clone(&done)));
    let mut age = Duration::ZERO;
    loop {
        age = phase::next_line_at(age);
        if let Ok(ended) = timeout_at((begun + age).into(), &mut work).await {
            return ended;
        }
        reporter.log(phase::line(name, done.load(Ordering::Relaxed), total, age)).await;
    }
}

/// Returns whether `output` shows progress of the trainer. `units` contains the last value of the
/// progress counter.
pub(super) fn shows_progress(output: &TrainerOutput, units: &mut Option<u64>) -> bool {
    match output {
        TrainerOutput::Event(event) => match &**event {
            TrainerEvent::Progress { units: now } => units.replace(*now) != Some(*now),
            // These lines continue while a phase hangs.
            TrainerEvent::Log { message } => !message.starts_with(phase::LINE_PREFIX),
            _ => true,
        },
        TrainerOutput::NeedsBannedKernel(_) => true,
        // A trainer in an endless loop can also print lines.
        TrainerOutput::Line(_) | TrainerOutput::Banned(_) => false,
    }
}
