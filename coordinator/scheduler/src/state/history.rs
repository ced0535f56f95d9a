//! The line of changes that a state has come through. ADR 43 has the reasons.
//!
//! ```text
//!   epoch a ─────┬──────▶ epoch b ──●──▶     ● a point that a backup, a member or an agent knows
//!                └▶ epoch c ───────────▶     an old disk copy, which never continues that point
//! ```
//!
//! Each term of a leader is an epoch with the random id of its stopwatch. Raft's terms and indexes
//! cannot tell the two lines apart, because a copy uses them again.

use fleetune_shared::JobId;
use imbl::Vector;
use serde::{Deserialize, Serialize};

use super::{Entry, State};

/// Number of epochs that a state remembers. It continues no point of an earlier one.
const EPOCHS_MAX: usize = 10_000;

/// Least count of the numbers of jobs, and of versions, that a new history leaves out.
pub const JOBS_SKIPPED_MIN: u64 = 1000;

/// Place of a state in its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPoint {
    /// Id of the epoch; 0 before the first one.
    #[serde(default)]
    pub epoch: u64,
    /// Number of accepted entries since the first epoch began.
    #[serde(default)]
    pub changes: u64,
    /// Highest number of a job.
    pub last_job: JobId,
}

/// Beginning of a history after a recovery or a restore.
#[derive(Clone, Debug)]
pub struct NewHistory {
    /// Random id of its first epoch, not 0.
    pub epoch: u64,
    /// Number of its first job.
    pub next_job: JobId,
    /// Time at which it begins, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Id of the cluster that a survivor has belonged to; `None` for a restore.
    pub recovered_from: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Timeline {
    /// Id of each epoch, and the number of accepted entries up to its end, oldest first.
    epochs: Vector<(u64, u64)>,
    /// Highest number of a job before the first epoch.
    jobs_before: u64,
    recovered_from: Vec<String>,
    backup_ms: Option<u64>,
    /// Highest number that a lost history may have given a version of a model.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) versions_lost: u64,
    /// [`State::earliest_ms`] at the last accepted entry, so that it outlasts the removal of jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) earliest_ms: Option<u64>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Timeline {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Counts an accepted entry of an epoch, with the backup that it names. `last_job` is the
    /// highest number before the entry.
    pub(super) fn record(&mut self, epoch: u64, last_job: JobId, backup_ms: Option<u64>) {
        if self.epochs.is_empty() {
            self.jobs_before = last_job.0;
        }
        match self.epochs.back_mut() {
            Some((id, changes)) if *id == epoch => *changes += 1,
            last => {
                let changes = last.map_or(0, |(_, changes)| *changes);
                self.epochs.push_back((epoch, changes + 1));
            }
        }
        if self.epochs.len() > EPOCHS_MAX {
            self.epochs.pop_front();
        }
        self.backup_ms = backup_ms.or(self.backup_ms);
    }
}

impl Entry {
    /// Makes a timed entry record a complete backup of the state at `taken_ms`.
    #[must_use]
    pub fn with_backup(self, taken_ms: u64) -> Self {
        Self { backup_ms: Some(taken_ms), ..self }
    }
}

impl State {
    /// Returns the place of this state in its history.
    #[must_use]
    pub fn point(&self) -> HistoryPoint {
        let (epoch, changes) = self.timeline.epochs.back().copied().unwrap_or_default();
        HistoryPoint { epoch, changes, last_job: self.last_job() }
    }

    /// Returns whether this state has come through `known`, and so has every change up to it. Of a
    /// point before the first epoch, only the number of jobs tells.
    #[must_use]
    pub fn continues(&self, known: HistoryPoint) -> bool {
        let has = |&(id, changes): &(u64, u64)| id == known.epoch && changes >= known.changes;
        let Timeline { epochs, jobs_before, .. } = &self.timeline;
        let has_epoch = match known.epoch {
            0 => epochs.is_empty() || *jobs_before >= known.last_job.0,
            _ => epochs.iter().rev().any(has),
        };
        has_epoch && self.last_job() >= known.last_job
    }

    /// Returns a job number above those that lost continuations of this state have given.
    #[must_use]
    pub fn next_job_after_loss(&self, now_ms: u64) -> JobId {
        JobId(self.next_job + self.numbers_used_in_loss(now_ms) + 1)
    }

    /// Returns a number that no version exceeds in the lost continuations of this state. It holds for all
    /// names, because this state may lack some.
    #[must_use]
    pub fn last_version_after_loss(&self, now_ms: u64) -> u64 {
        self.registry.last_number() + self.numbers_used_in_loss(now_ms)
    }

    /// Returns how far the lost continuations of this state can have counted.
    ///
    /// Two restores of one backup may share nothing but the time. So the number rises by one each
    /// second, faster than a fleet uses numbers. A later state never counts from a later time, so
    /// it leaves out the numbers that a restore of an earlier state has given.
    fn numbers_used_in_loss(&self, now_ms: u64) -> u64 {
        let passed_ms = self.earliest_ms().map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        JOBS_SKIPPED_MIN + passed_ms / 1000
    }

    /// Returns the earliest time that the fleet has known; `None` before its clock is read.
    pub(super) fn earliest_ms(&self) -> Option<u64> {
        let oldest_job_ms = self.jobs().next().map(|job| job.submitted_ms);
        let times = [self.timeline.earliest_ms, oldest_job_ms, Some(self.clock_ms)];
        times.into_iter().flatten().filter(|ms| *ms > 0).min()
    }

    /// Turns a state that is in no log into the first one of a new cluster.
    pub fn begin_history(&mut self, new: NewHistory) {
        self.timeline.record(new.epoch, self.last_job(), None);
        self.next_job = self.next_job.max(new.next_job.0.saturating_sub(1));
        self.registry.numbers_lost = self.last_version_after_loss(new.now_ms);
        let timeline = &mut self.timeline;
        timeline.versions_lost = self.registry.numbers_lost;
        timeline.backup_ms = None;
        match new.recovered_from {
            Some(cluster) => timeline.recovered_from.push(cluster),
            None => timeline.recovered_from.clear(),
        }
    }

    /// Returns the ids of the clusters that this one has replaced by recoveries.
    #[must_use]
    pub fn recovered_from(&self) -> &[String] {
        &self.timeline.recovered_from
    }

    /// Returns the time of this cluster's last complete backup.
    #[must_use]
    pub fn backup_ms(&self) -> Option<u64> {
        self.timeline.backup_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{ClockReading, Command};

    fn change(state: &mut State, epoch: u64) {
        let entry = state.decide(Command::Recover { jobs: Vec::new(), last_job: JobId(0) });
        state.apply_entry(entry.timed(Some(ClockReading::new(epoch, 0, 1)))).reply.unwrap();
    }

    #[test]
    fn a_state_continues_exactly_its_ancestors() {
        // Each state with the positions of its ancestors. A copy always gets a new leader.
        let mut states = vec![(State::default(), vec![0])];
        for at in 1..200_usize {
            let draw = *blake3::hash(&at.to_le_bytes()).as_bytes();
            let parent = if draw[0] < 50 { usize::from(draw[1]) % at } else { at - 1 };
            let (mut state, mut line) = states[parent].clone();
            let keeps_leader = parent > 0 && parent == at - 1 && draw[2] < 200;
            let epoch = if keeps_leader { state.point().epoch } else { at as u64 };
            change(&mut state, epoch);
            line.push(at);
            let stored = serde_json::to_vec(&state).unwrap();
            states.push((serde_json::from_slice(&stored).unwrap(), line));
        }
        for (state, line) in &states {
            for (at, (other, _)) in states.iter().enumerate() {
                assert_eq!(state.continues(other.point()), line.contains(&at), "{at}, {line:?}");
            }
        }
    }

    #[test]
    fn later_numbers_do_not_hide_a_loss_before_the_first_epoch() {
        let [mut copy, newer] = [3, 4].map(|next_job| State { next_job, ..State::default() });
        let own = copy.point();
        let skip = copy.decide(Command::Recover { jobs: Vec::new(), last_job: JobId(2000) });
        copy.apply_entry(skip.timed(Some(ClockReading::new(1, 0, 1)))).reply.unwrap();
        assert!(copy.continues(own) && !copy.continues(newer.point()));
    }

    #[test]
    fn only_the_latest_epochs_are_kept() {
        let mut timeline = Timeline::default();
        (1..=EPOCHS_MAX as u64 + 1).for_each(|id| timeline.record(id, JobId(0), None));
        assert_eq!((timeline.epochs.len(), timeline.epochs[0]), (EPOCHS_MAX, (2, 2)));
    }

    #[test]
    fn a_later_loss_leaves_out_more_numbers() {
        let state = State { next_job: 7, clock_ms: 5_000, ..State::default() };
        let next = [0, 5_000, 65_000].map(|now_ms| state.next_job_after_loss(now_ms).0);
        assert_eq!(next, [1008, 1008, 1068]);
    }
}
