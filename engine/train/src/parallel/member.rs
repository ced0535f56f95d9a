//! What a lead knows of one worker.

use std::time::{Duration, Instant};

use fleetune_estimate::dealing::Speed;
use fleetune_shared::BlobHash;

use super::pace::Average;

/// Pause before a worker is greeted again whose link has ended.
const GREETING_PAUSE: Duration = Duration::from_millis(500);
/// Assumed time of a new worker for the rows that take the lead 1. A guess on the slow side keeps a slow
/// card from delaying its first step much.
const SLOWNESS_ASSUMED: f64 = 1.5;
/// Consecutive rounds that a worker may spoil.
const MISSES_MAX: u32 = 3;
/// Consecutive steps without a gain after which a worker is measured anew, or dismissed.
const IDLE_STEPS_MAX: u32 = 3;
/// Times that it is measured anew. One slow pass or a busy link may have misled the lead.
const CHANCES_MAX: u32 = 2;
/// Consecutive steps with a gain after which it has all those chances again.
const BUSY_STEPS_MIN: u32 = 8;

/// State of the handshake with a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// To be greeted from this time on.
    Unlinked(Instant),
    /// Greeted after this round.
    Greeted(u64),
    Ready,
    Dismissed,
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) agent: String,
    pub(super) standing: Standing,
    /// Whether it has ever been ready.
    pub(super) has_joined: bool,
    /// Whether the log says that it cannot be reached.
    pub(super) is_reported: bool,
    /// Hash of the weights that it has.
    pub(super) weights: Option<BlobHash>,
    /// Its time for the rows that take the lead 1.
    pub(super) slowness: Average,
    /// Seconds until the weights have reached it.
    pub(super) transfer: Average,
    misses: u32,
    idle_steps: u32,
    busy_steps: u32,
    chances_used: u32,
}

impl Member {
    pub(super) fn new(agent: String) -> Self {
        Self {
            agent,
            standing: Standing::Unlinked(Instant::now()),
            has_joined: false,
            is_reported: false,
            weights: None,
            slowness: Average::default(),
            transfer: Average::default(),
            misses: 0,
            idle_steps: 0,
            busy_steps: 0,
            chances_used: 0,
        }
    }

    /// Returns its speed in a round whose sum needs `returning` seconds.
    pub(super) fn speed(&self, lead_per_token: f64, gets_weights: bool, returning: f64) -> Speed {
        let transfer = self.transfer.get().filter(|_| gets_weights).unwrap_or(0.0);
        let per_token = lead_per_token * self.slowness.get().unwrap_or(SLOWNESS_ASSUMED);
        Speed { per_token, transfers: transfer + returning }
    }

    /// Notes that its link has ended.
    pub(super) fn unlink(&mut self) {
        if self.standing != Standing::Dismissed {
            (self.standing, self.weights) =
                (Standing::Unlinked(Instant::now() + GREETING_PAUSE), None);
        }
    }

    /// Notes a round that has counted.
    pub(super) fn count_success(&mut self, weights: BlobHash) {
        (self.misses, self.weights) = (0, Some(weights));
    }

    /// Notes a round that it has spoiled. Returns whether it is to be dismissed.
    pub(super) fn count_miss(&mut self) -> bool {
        self.misses += 1;
        self.misses >= MISSES_MAX
    }

    /// Notes a step in which it was ready, and whether it had rows and the step gained. Returns whether it is to be dismissed.
    pub(super) fn count_step(&mut self, has_helped: bool) -> bool {
        (self.busy_steps, self.idle_steps) =
            if has_helped { (self.busy_steps + 1, 0) } else { (0, self.idle_steps + 1) };
        if self.busy_steps >= BUSY_STEPS_MIN {
            self.chances_used = 0;
        }
        if self.idle_steps < IDLE_STEPS_MAX {
            return false;
        }
        self.forget_speed();
        self.chances_used += 1;
        self.chances_used > CHANCES_MAX
    }

    /// Lets it be measured anew.
    pub(super) fn forget_speed(&mut self) {
        (self.slowness, self.transfer, self.idle_steps) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the step after which a worker is dismissed that helps in the steps marked with `x`.
    fn dismissed_after(steps: &str) -> Option<usize> {
        let mut member = Member::new(String::new());
        steps.chars().position(|step| member.count_step(step == 'x')).map(|at| at + 1)
    }

    #[test]
    fn a_worker_is_dismissed_after_three_measurements_without_a_gain() {
        assert_eq!(dismissed_after("x---x---x---"), Some(12));
        assert_eq!(dismissed_after("---------"), Some(9));
        assert_eq!(dismissed_after("x--x--x--x--x--"), None);
        assert_eq!(dismissed_after("x---x---xxxxxxxx---x---"), None);
    }
}
