//! Allocation of a temporary agent, such as a Slurm job or a pod, and the rule for its end.
//!
//! The agents of one process share it: while one of them works, the others' GPUs are held anyway.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use uuid::Uuid;

/// Least time in which an agent tries to reach a coordinator after its start.
const CONNECT_WITHIN_MIN: Duration = Duration::from_secs(15);

/// Identity and idle time of a process whose agents are temporary.
#[derive(Debug)]
pub struct Allocation {
    /// Random number by which the coordinator tells it from the last one under the same name.
    pub(crate) id: u64,
    idle_max: Option<Duration>,
    activity: Mutex<Activity>,
}

#[derive(Debug)]
struct Activity {
    /// Names of the agents that have work.
    busy: BTreeSet<String>,
    idle_since: Instant,
    /// Whether a coordinator has welcomed an agent.
    has_connected: bool,
}

impl Allocation {
    /// Creates one that ends after `idle_max` without work. With `None`, it ends only when its agents
    /// are drained, paused or stopped.
    #[must_use]
    pub fn new(idle_max: Option<Duration>) -> Self {
        let activity =
            Activity { busy: BTreeSet::new(), idle_since: Instant::now(), has_connected: false };
        Self { id: Uuid::new_v4().as_u64_pair().1, idle_max, activity: Mutex::new(activity) }
    }

    /// Counts the idle time from `now`.
    pub(crate) fn restart(&self, now: Instant) {
        self.activity.lock().idle_since = now;
    }

    /// Takes note of a welcome. Only the first restarts the idle time, so that an unstable network
    /// keeps no GPU.
    pub(crate) fn connect(&self, now: Instant) {
        let mut activity = self.activity.lock();
        if !activity.has_connected {
            (activity.has_connected, activity.idle_since) = (true, now);
        }
    }

    /// Records whether an agent has work.
    pub(crate) fn record(&self, agent: &str, is_busy: bool, now: Instant) {
        let mut activity = self.activity.lock();
        if is_busy {
            activity.busy.insert(agent.to_owned());
        } else if activity.busy.remove(agent) {
            activity.idle_since = now;
        }
    }

    /// Returns whether all agents have been idle for too long.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        let activity = self.activity.lock();
        let least = if activity.has_connected { Duration::ZERO } else { CONNECT_WITHIN_MIN };
        let idle = now.saturating_duration_since(activity.idle_since);
        activity.busy.is_empty() && self.idle_max.is_some_and(|most| idle >= most.max(least))
    }
}

/// Resolves when the allocation is over, and never without one.
pub(crate) async fn over(allocation: Option<&Allocation>) {
    let Some(allocation) = allocation else { return pending().await };
    while !allocation.is_over(Instant::now()) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(idle_seconds: Option<u64>) -> (Allocation, impl Fn(u64) -> Instant) {
        let allocation = Allocation::new(idle_seconds.map(Duration::from_secs));
        let start = Instant::now();
        allocation.restart(start);
        (allocation, move |seconds| start + Duration::from_secs(seconds))
    }

    #[test]
    fn idle_time_counts_from_the_last_work_of_any_agent() {
        let (allocation, at) = started(Some(60));
        allocation.record("gpu-0", true, at(1));
        allocation.record("gpu-1", false, at(2));
        assert!(!allocation.is_over(at(1_000)));
        allocation.record("gpu-0", false, at(1_000));
        allocation.record("gpu-0", false, at(1_050));
        assert_eq!([1_059, 1_060].map(|it| allocation.is_over(at(it))), [false, true]);
    }

    #[test]
    fn only_the_first_connection_is_waited_for() {
        let (allocation, at) = started(Some(2));
        assert_eq!([14, 15].map(|it| allocation.is_over(at(it))), [false, true]);
        allocation.connect(at(10));
        allocation.connect(at(11));
        assert_eq!([11, 12].map(|it| allocation.is_over(at(it))), [false, true]);
    }

    #[test]
    fn without_a_limit_it_is_never_over() {
        let (allocation, at) = started(None);
        assert!(!allocation.is_over(at(1_000_000)));
    }
}
