//! The rule for how much a command prints. [`Output`](super::Output) applies it to each stream.
//!
//! | | [`Verbosity::Brief`] | [`Verbosity::Piped`] | [`Verbosity::Full`] |
//! |---|---|---|---|
//! | result | `Show::brief` | `Show::table` | `Show::table` |
//! | `Output::aside` | left out | printed | printed |
//! | progress | redrawn in place | a few lines | every line |
//!
//! Warnings, notes, JSON and quiet output are the same in all three.

use std::collections::BTreeMap;
use std::time::Duration;

use fleetune_shared::JobId;

/// Amount of text on one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verbosity {
    /// A person reads a terminal, and wants the answer.
    Brief,
    /// A script may read the lines of a result, and a log file keeps the progress.
    Piped,
    /// The user has given `--verbose`.
    Full,
}

/// Shortest time between two lines of one counter.
pub(super) const COUNTER_PAUSE: Duration = Duration::from_secs(5);

impl Verbosity {
    /// Returns the verbosity of a stream without `--verbose`.
    pub(super) fn of_stream(is_terminal: bool) -> Self {
        if is_terminal { Self::Brief } else { Self::Piped }
    }

    /// Returns whether a line of progress on `topic` stays, after `printed` earlier ones.
    fn keeps_line(self, topic: Topic, printed: u32) -> bool {
        match self {
            Self::Brief => matches!(topic, Topic::Requeued(_)) && printed < topic.lines_max(),
            Self::Piped => printed < topic.lines_max(),
            Self::Full => true,
        }
    }

    /// Returns whether a counter at `done` of `total` gets a line, if its last line had `printed`.
    pub(super) fn keeps_count(self, printed: Option<u64>, done: u64, total: u64) -> bool {
        let quarter = |count: u64| (count.saturating_mul(4) / total.max(1)).min(4);
        match self {
            Self::Brief => false,
            Self::Piped => quarter(done) > printed.map_or(0, quarter),
            Self::Full => printed != Some(done),
        }
    }
}

/// Subject of a line of progress. A pipe gets only the first lines on each subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// Reason why the job of a command waits.
    Wait(JobId),
    /// Agent that the job of a command was given to.
    Attempt(JobId),
    /// Reason why an attempt ended. A terminal keeps it too, because a job that succeeds forgets it.
    Requeued(JobId),
    /// Long part of any work, such as the loading of weights.
    LongPhase,
    /// A trial is queued or paused.
    TrialWaits(JobId),
    TrialRuns(JobId),
    TrialEnded(JobId),
}

impl Topic {
    fn lines_max(self) -> u32 {
        match self {
            Self::Wait(_) | Self::Attempt(_) | Self::Requeued(_) => 3,
            // With the sweep's counter, which has at most one line for each trial, even a sweep of
            // one trial has five lines.
            Self::LongPhase | Self::TrialWaits(_) | Self::TrialRuns(_) | Self::TrialEnded(_) => 1,
        }
    }
}

/// Number of lines that each topic has had.
pub(super) struct TopicLines(BTreeMap<Topic, u32>);

impl TopicLines {
    pub(super) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Returns whether a further line on `topic` is printed, and counts the line if so.
    pub(super) fn admits(&mut self, verbosity: Verbosity, topic: Topic) -> bool {
        let printed = self.0.entry(topic).or_default();
        let is_kept = verbosity.keeps_line(topic, *printed);
        *printed = printed.saturating_add(is_kept.into());
        is_kept
    }
}

#[cfg(test)]
mod tests {
    use super::Verbosity::{Brief, Full, Piped};
    use super::*;

    /// Returns the counts that get a line while a counter passes `counts`.
    fn counted(verbosity: Verbosity, counts: impl Iterator<Item = u64>, total: u64) -> Vec<u64> {
        let mut lines = Vec::new();
        for done in counts {
            if verbosity.keeps_count(lines.last().copied(), done, total) {
                lines.push(done);
            }
        }
        lines
    }

    #[test]
    fn a_counter_in_a_pipe_has_four_lines_however_long_the_run() {
        assert_eq!(counted(Piped, 0..=100_000, 100_000), [25_000, 50_000, 75_000, 100_000]);
        assert_eq!(counted(Piped, 0..=1, 1), [1]);
        assert_eq!(counted(Piped, 0..1000, 0), [1], "an unknown total");
        assert_eq!(
            counted(Piped, (0..=60).chain(10..=100), 100),
            [25, 50, 75, 100],
            "a resumption"
        );
        assert_eq!(counted(Full, [0, 0, 1, 2, 2].into_iter(), 2), [0, 1, 2]);
        assert!(counted(Brief, 0..=100, 100).is_empty());
    }

    #[test]
    fn the_first_ends_of_attempts_stay_however_often_the_job_has_waited() {
        for verbosity in [Brief, Piped] {
            let mut topics = TopicLines::new();
            let mut kept = |topic| (0..10).filter(|_| topics.admits(verbosity, topic)).count();
            assert_eq!(kept(Topic::Wait(JobId(1))), if verbosity == Brief { 0 } else { 3 });
            assert_eq!(kept(Topic::Requeued(JobId(1))), 3);
        }
    }

    #[test]
    fn a_sweep_in_a_pipe_has_at_most_five_lines_for_each_trial() {
        let lines = |verbosity, trials: u64| {
            let (mut topics, mut lines) = (TopicLines::new(), 0);
            for job in (1..=trials).map(JobId) {
                let turn = [Topic::TrialWaits(job), Topic::TrialRuns(job), Topic::LongPhase];
                let course = turn.into_iter().cycle().take(300).chain([Topic::TrialEnded(job)]);
                lines += course.filter(|topic| topics.admits(verbosity, *topic)).count();
            }
            lines + counted(verbosity, 0..=trials, trials).len()
        };
        assert_eq!([1, 4, 100].map(|trials| lines(Piped, trials)), [5, 17, 305]);
        assert_eq!([lines(Brief, 4), lines(Full, 4)], [0, 4 * 301 + 5]);
    }
}
