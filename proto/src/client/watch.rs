//! Streams that reconnect after a restart or a change of the leader, and do not repeat events.

use fleetune_shared::{Attempt, JobId, Samples};
use tonic::{Request, Status};

use super::retry::RetryPolicy;
use super::{Client, ClientError, LinePosition};
pub use crate::routes::messages::{JobEvent, LogLine};
use crate::routes::messages::{LogsRequest, WatchRequest};
use crate::routes::{self, Replies};

/// Position up to which events were returned.
#[derive(Debug, Default)]
struct ReportedState {
    step: u64,
    samples: Option<Samples>,
    lines: ReportedLines,
}

/// Position in a log that each new stream sends from its start.
#[derive(Debug, Default)]
struct ReportedLines {
    position: LinePosition,
    /// Latest attempt and time in this stream. A line's own time may fall, because a log mixes the
    /// clocks of agents and coordinators.
    latest: Option<(Attempt, u64)>,
}

impl ReportedLines {
    fn expect_repetitions(&mut self) {
        self.position.expect_repetitions();
        self.latest = None;
    }

    /// Returns whether a line is new.
    fn advance(&mut self, attempt: Attempt, at_ms: u64) -> bool {
        let latest = self.latest.get_or_insert((attempt, at_ms));
        *latest = (attempt, at_ms).max(*latest);
        self.position.advance(latest.0, latest.1)
    }
}

/// Stream of a job's events until it has ended.
#[derive(Debug)]
pub struct JobWatch {
    client: Client,
    request: WatchRequest,
    stream: Option<Replies<JobEvent>>,
    reported: ReportedState,
    ended: bool,
}

impl JobWatch {
    pub(super) fn new(client: Client, id: JobId, logs: bool) -> Self {
        let request = WatchRequest { job: id, logs };
        Self { client, request, stream: None, reported: ReportedState::default(), ended: false }
    }

    /// Returns the next event, or `None` after the job has ended.
    ///
    /// # Errors
    /// Any [`ClientError`], for example if the coordinator stays unavailable.
    pub async fn next(&mut self) -> Result<Option<JobEvent>, ClientError> {
        let mut retry = RetryPolicy::new();
        loop {
            match self.message().await {
                Ok(Some(event)) => {
                    retry.reset();
                    if self.is_new(&event) {
                        return Ok(Some(event));
                    }
                }
                Ok(None) if self.ended => return Ok(None),
                // A coordinator that shuts down closes its streams without an error. The job
                // continues.
                Ok(None) => {
                    self.reconnect();
                    retry
                        .wait_for_retry(&self.client, &Status::unavailable("the stream ended"))
                        .await?;
                }
                Err(status) => {
                    self.reconnect();
                    retry.wait_for_retry(&self.client, &status).await?;
                }
            }
        }
    }

    /// Closes the stream. [`Self::next`] opens a new one, and repeats no step or line.
    pub fn reconnect(&mut self) {
        self.stream = None;
        self.reported.lines.expect_repetitions();
    }

    async fn message(&mut self) -> Result<Option<JobEvent>, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let request = Request::new(self.request);
                let stream = routes::WATCH_JOB.open(self.client.transport(), request).await?;
                self.client.note_answer();
                self.stream.insert(stream)
            }
        };
        stream.message().await
    }

    /// Takes note of an event, and returns whether an earlier stream has not had it.
    fn is_new(&mut self, event: &JobEvent) -> bool {
        match event {
            JobEvent::Job(job) => {
                self.ended = job.phase.is_final();
                true
            }
            JobEvent::Metrics(metrics) => {
                let is_new = metrics.step > self.reported.step;
                self.reported.step = self.reported.step.max(metrics.step);
                is_new
            }
            JobEvent::Log(line) => self.reported.lines.advance(line.attempt, line.at_ms),
            JobEvent::Samples(samples) => {
                let before = self.reported.samples.replace(samples.clone());
                before != self.reported.samples
            }
        }
    }
}

/// Stream of a job's log lines.
#[derive(Debug)]
pub struct Logs {
    client: Client,
    request: LogsRequest,
    stream: Option<Replies<LogLine>>,
    reported: ReportedState,
}

impl Logs {
    pub(super) fn new(client: Client, id: JobId, follow: bool) -> Self {
        let request = LogsRequest { job: id, follow };
        Self { client, request, stream: None, reported: ReportedState::default() }
    }

    /// Returns the next line, or `None` after the last.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn next(&mut self) -> Result<Option<LogLine>, ClientError> {
        let mut retry = RetryPolicy::new();
        loop {
            match self.message().await {
                Ok(Some(line)) => {
                    retry.reset();
                    if self.reported.lines.advance(line.attempt, line.at_ms) {
                        return Ok(Some(line));
                    }
                }
                Ok(None) => return Ok(None),
                Err(status) => {
                    self.stream = None;
                    self.reported.lines.expect_repetitions();
                    retry.wait_for_retry(&self.client, &status).await?;
                }
            }
        }
    }

    async fn message(&mut self) -> Result<Option<LogLine>, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let request = Request::new(self.request);
                let stream = routes::READ_LOG.open(self.client.transport(), request).await?;
                self.client.note_answer();
                self.stream.insert(stream)
            }
        };
        stream.message().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_two_clocks_are_new_once() {
        let times = [50, 7, 51, 51, 8, 9, 52];
        for first in 0..=times.len() {
            let (mut lines, mut read) = (ReportedLines::default(), Vec::<u64>::new());
            for end in [first, times.len()] {
                read.extend(times[..end].iter().filter(|at_ms| lines.advance(Attempt(1), **at_ms)));
                lines.expect_repetitions();
            }
            assert_eq!(read, times, "after {first} lines");
        }
    }
}
