//! The thread pool for the loops of an operation: rayon, with one thread per core.

use rayon::{ThreadPoolBuilder, current_num_threads};

/// Returns the number of threads that compute: `RAYON_NUM_THREADS`, or one per core.
pub(crate) fn count() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let wanted = std::env::var("RAYON_NUM_THREADS").ok().and_then(|count| count.parse().ok());
    wanted.filter(|count| *count > 0).unwrap_or(cores)
}

/// Adds the calling thread, which drives the run, to the pool. It then starts its own tasks
/// directly, instead of waking another thread and sleeping until it is woken itself. With thousands
/// of short operations per step this saves a considerable part of the time.
///
/// Call it only from a thread that lives as long as the process. It has no effect if the pool
/// exists already or has one thread.
pub fn join_pool() {
    if count() > 1 {
        // The call fails if the pool exists already.
        let _ = ThreadPoolBuilder::new().use_current_thread().build_global();
    }
    tracing::debug!(threads = current_num_threads(), "computing");
}
