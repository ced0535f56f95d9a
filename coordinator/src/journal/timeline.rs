//! Log lines and steps of a job in the order of their arrival.

use std::collections::VecDeque;

use fleetune_scheduler::serving::ending::ServerEnding;
use fleetune_shared::{JobId, StepMetrics};
use serde::{Deserialize, Serialize};

use super::{Journal, LOG, LogLine, Tail};

/// Stored form of a log line.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PlacedLine {
    #[serde(flatten)]
    pub(super) line: LogLine,
    /// Cause of a server's end, on the line that reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ending: Option<ServerEnding>,
    /// Size of the job's metrics file when the line arrived; 0 in the logs of earlier releases.
    #[serde(default)]
    pub(super) metrics_bytes: u64,
}

/// Log line or step.
#[derive(Debug, PartialEq)]
pub(crate) enum TimelineEntry {
    Log(LogLine),
    Step(StepMetrics),
}

/// Reader of both files of a job that remembers its position.
#[derive(Debug)]
pub(crate) struct Timeline {
    /// `None` if only steps are read.
    log: Option<Tail<PlacedLine>>,
    metrics: Tail<StepMetrics>,
    /// Lines that wait for the steps before them.
    pending: VecDeque<PlacedLine>,
}

impl Journal {
    /// Returns a reader that starts at the beginning.
    pub(crate) fn timeline(&self, job: JobId, with_log: bool) -> Timeline {
        let log = with_log.then(|| Tail::new(self.path(job, LOG)));
        Timeline { log, metrics: self.metrics_tail(job), pending: VecDeque::new() }
    }
}

impl Timeline {
    /// Returns a batch of the entries since the last call; empty if there are none.
    pub(crate) fn next(&mut self) -> Vec<TimelineEntry> {
        if self.pending.is_empty() {
            self.pending.extend(self.log.iter_mut().flat_map(Tail::next));
        }
        let end = self.pending.front().map_or(u64::MAX, |line| line.metrics_bytes);
        let steps = self.metrics.next_before(end);
        if !steps.is_empty() {
            return steps.into_iter().map(TimelineEntry::Step).collect();
        }
        let due = self.pending.iter().take_while(|line| line.metrics_bytes <= end).count();
        self.pending.drain(..due).map(|placed| TimelineEntry::Log(placed.line)).collect()
    }
}
