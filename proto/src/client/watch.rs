//! Streams that reconnect after a restart or a change of the leader, and do not repeat events.

use fleetune_shared::open_view::JobDetails;
use fleetune_shared::{Attempt, JobId, Samples, StepMetrics};
use tonic::{Status, Streaming};

use super::retry::RetryPolicy;
use super::{Client, ClientError, LinePosition};
use crate::convert::extended::{Extended, opened};
use crate::v1;

/// Log line of a trainer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// Attempt that wrote the line.
    pub attempt: Attempt,
    /// Time in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub text: String,
}

impl From<v1::LogLine> for LogLine {
    fn from(line: v1::LogLine) -> Self {
        Self { attempt: Attempt(line.attempt), at_ms: line.at_ms, text: line.text }
    }
}

/// Event of a job.
#[derive(Clone, Debug, PartialEq)]
pub enum JobEvent {
    /// Current state of the job.
    Job(Box<JobDetails>),
    /// Metrics of a completed step. Each step is reported once and in order.
    Metrics(StepMetrics),
    /// New log line.
    Log(LogLine),
    /// Latest sample answers, sent with the log. A slow reader misses some generations.
    Samples(Samples),
}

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
    request: v1::WatchRequest,
    stream: Option<Streaming<v1::ExtendedReply>>,
    reported: ReportedState,
    ended: bool,
}

impl JobWatch {
    pub(super) fn new(client: Client, id: JobId, logs: bool) -> Self {
        let request = v1::WatchRequest { job: id.0, logs };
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
                Ok(Some(message)) => {
                    retry.reset();
                    if let Some(event) = self.event(Extended::decode(&message)?)? {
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

    async fn message(&mut self) -> Result<Option<v1::ExtendedReply>, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let stream = self.client.job_views().watch(self.request).await?.into_inner();
                self.client.note_answer();
                self.stream.insert(stream)
            }
        };
        stream.message().await
    }

    fn event(
        &mut self,
        message: Extended<v1::WatchEvent>,
    ) -> Result<Option<JobEvent>, ClientError> {
        Ok(match message.reply.event {
            Some(v1::watch_event::Event::Job(job)) => {
                let job: JobDetails = opened(vec![job], message.extras)?.remove(0);
                self.ended = job.phase.is_final();
                Some(JobEvent::Job(Box::new(job)))
            }
            Some(v1::watch_event::Event::Metrics(metrics)) => {
                let metrics = StepMetrics::try_from(metrics)?;
                let new = metrics.step > self.reported.step;
                self.reported.step = self.reported.step.max(metrics.step);
                new.then_some(JobEvent::Metrics(metrics))
            }
            Some(v1::watch_event::Event::Log(line)) => {
                let line = LogLine::from(line);
                self.reported.lines.advance(line.attempt, line.at_ms).then_some(JobEvent::Log(line))
            }
            Some(v1::watch_event::Event::Samples(samples)) => {
                let samples = Samples::from(samples);
                let before = self.reported.samples.replace(samples.clone());
                (before != self.reported.samples).then_some(JobEvent::Samples(samples))
            }
            None => None,
        })
    }
}

/// Stream of a job's log lines.
#[derive(Debug)]
pub struct Logs {
    client: Client,
    request: v1::LogsRequest,
    stream: Option<Streaming<v1::LogLine>>,
    reported: ReportedState,
}

impl Logs {
    pub(super) fn new(client: Client, id: JobId, follow: bool) -> Self {
        let request = v1::LogsRequest { job: id.0, follow };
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
                Ok(Some(message)) => {
                    retry.reset();
                    let line = LogLine::from(message);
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

    async fn message(&mut self) -> Result<Option<v1::LogLine>, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let stream = self.client.fleet().logs(self.request).await?.into_inner();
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
