//! Clock of the fleet: the time of the latest command. A machine's clock can be wrong by years at
//! boot and correct an hour later. A jump that no outage explains therefore shifts the stored
//! times, instead of ageing everything at once.

use fleetune_shared::JobId;

use crate::state::State;

const DAY_MS: u64 = 24 * 3_600_000;

/// Maximum disorder of commands in the log. A larger step back means that the clock was set back.
const BACK_MS_MAX: u64 = 60_000;
/// Longest plausible outage. A larger step forward means that the clock was set forward.
const FORWARD_MS_MAX: u64 = 30 * DAY_MS;

/// Returns whether the clock was set between `before_ms` and `now_ms`. Old logs have 0 for no time.
fn was_set(before_ms: u64, now_ms: u64) -> bool {
    before_ms > 0
        && now_ms > 0
        && (now_ms.saturating_add(BACK_MS_MAX) < before_ms
            || now_ms > before_ms.saturating_add(FORWARD_MS_MAX))
}

impl State {
    /// Returns whether the coordinator's clock was set since the last command. The log has to
    /// record this before the next plan.
    #[must_use]
    pub fn clock_was_set(&self, now_ms: u64) -> bool {
        was_set(self.clock_ms, now_ms)
    }

    /// Advances the clock to the time of a command. If the clock was set, returns the jobs whose
    /// times were shifted.
    pub(in crate::state) fn advance_clock(&mut self, now_ms: u64) -> Option<Vec<JobId>> {
        let before_ms = self.clock_ms;
        if !was_set(before_ms, now_ms) {
            self.clock_ms = before_ms.max(now_ms);
            return None;
        }
        self.clock_ms = now_ms;
        self.ledger.follow_clock(before_ms, now_ms);
        Some(self.move_times(before_ms, now_ms))
    }

    /// Shifts the times that decisions depend on. Jobs that have ended keep their dates.
    fn move_times(&mut self, before_ms: u64, now_ms: u64) -> Vec<JobId> {
        let moved = |ms: u64| match before_ms.checked_sub(now_ms) {
            // Set back: times before `now_ms` were recorded while the clock was correct.
            Some(step) if ms > now_ms => ms.saturating_sub(step),
            Some(_) => ms,
            None => ms.saturating_add(now_ms - before_ms),
        };
        let live: Vec<_> = self.jobs().filter(|job| !job.is_final()).map(|job| job.id).collect();
        for job in &live {
            self.change(*job, |job| job.move_times(moved));
        }
        let names: Vec<_> = self.agents().map(|agent| agent.name.clone()).collect();
        for agent in names {
            if let Some(agent) = self.agents.get_mut(&agent) {
                agent.health.move_times(moved);
            }
        }
        // After a jump of days the real usage is unknown. It has a half-life of one day anyway.
        let kept = std::mem::take(&mut self.usages).into_iter();
        let kept = kept.filter(|_| before_ms.abs_diff(now_ms) < DAY_MS);
        self.usages = kept.map(|(user, usage)| (user, usage.no_later_than(now_ms))).collect();
        live
    }
}
