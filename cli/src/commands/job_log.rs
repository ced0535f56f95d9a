//! Logs of jobs, for `job logs`, `sweep logs` and `pipeline logs`.

use std::cell::Cell;
use std::collections::VecDeque;

use clap::Args;
use fleetune_proto::Client;
use fleetune_proto::client::LogLine;
use fleetune_proto::client::watch::{JobEvent, JobWatch};
use fleetune_shared::view::{JobPhase, JobView};
use fleetune_shared::{Attempt, AttemptEnd, JobId};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::Failure;
use crate::fleet::format_step;
use crate::output::{Mode, Output, iso, now_ms, sanitize, sanitize_line, to_json};

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct LogArgs {
    /// Leave out the steps and their evaluations
    #[arg(long)]
    no_steps: bool,
    /// Begin with the last N messages and steps of a job
    #[arg(long, short = 'n', value_name = "N", alias = "lines")]
    tail: Option<usize>,
}

/// Headings between the logs of several jobs, as `tail` prints them.
#[derive(Default)]
pub(crate) struct Headings {
    latest: Cell<Option<JobId>>,
}

impl Headings {
    pub(crate) fn is_empty(&self) -> bool {
        self.latest.get().is_none()
    }
}

/// Log of a job, which is printed as it is read.
pub(crate) struct JobLog<'a> {
    /// State of the job at the end of what was printed.
    pub(crate) job: JobView,
    watch: JobWatch,
    has_steps: bool,
    /// Latest attempt whose end was printed.
    ended: Option<Attempt>,
    printer: Printer<'a>,
}

impl LogArgs {
    pub(crate) fn without_tail(self) -> Self {
        Self { tail: None, ..self }
    }

    /// Returns a job's log, of which nothing is printed yet.
    pub(crate) async fn open<'a>(
        self,
        client: &Client,
        id: JobId,
        headings: Option<&'a Headings>,
        output: &'a Output,
    ) -> Result<JobLog<'a>, Failure> {
        let job = client.job(id).await?;
        let is_table = output.mode == Mode::Table;
        let heading = headings.map(|it| (it, id, sanitize_line(&job.name)));
        let printer = Printer { output, heading, tail: self.tail, held: VecDeque::new() };
        let (watch, has_steps) = (client.watch(id, true), is_table && !self.no_steps);
        Ok(JobLog { job, watch, has_steps, ended: None, printer })
    }
}

impl JobLog<'_> {
    /// Prints new lines and steps until the job has ended, or has a phase for which `stops` is true.
    pub(crate) async fn print_until(
        &mut self,
        stops: impl Fn(JobPhase) -> bool,
    ) -> Result<(), Failure> {
        // The coordinator sends the lines and steps so far, and then the job.
        while let Some(event) = Box::pin(self.watch.next()).await? {
            match event {
                JobEvent::Log(LogLine { attempt, at_ms, text }) => {
                    self.print_ends_before(attempt)?;
                    self.printer.line(self.job.id, &Line { attempt, at_ms, text })?;
                }
                JobEvent::Metrics(step) if self.has_steps => {
                    self.printer.event(format_step(&step, self.job.steps_total), Value::Null)?;
                }
                JobEvent::Job(now) => {
                    self.job = *now;
                    self.print_ends_before(Attempt(u32::MAX))?;
                    self.printer.flush()?;
                    if stops(self.job.phase) {
                        break;
                    }
                }
                JobEvent::Metrics(_) | JobEvent::Samples(_) => {}
            }
        }
        Ok(())
    }

    /// Closes the stream until more is to be printed.
    pub(crate) fn suspend(&mut self) {
        self.watch.reconnect();
    }

    fn print_ends_before(&mut self, next: Attempt) -> Result<(), Failure> {
        for end in attempt_ends(&self.job).filter(|end| end.attempt < next) {
            if Some(end.attempt) > self.ended {
                self.ended = Some(end.attempt);
                self.printer.line(self.job.id, &end)?;
            }
        }
        Ok(())
    }
}

/// Line of the log, or the end of an attempt.
struct Line {
    attempt: Attempt,
    at_ms: u64,
    text: String,
}

/// `job logs` prints one object a line, for log lines and failures.
#[derive(Serialize, JsonSchema)]
pub(super) struct LineJson<'a> {
    /// `job`, `attempt`: Where the line comes from.
    job: u64,
    attempt: u32,
    /// `at`, `text`: Its time and its text.
    at: String,
    text: &'a str,
}

/// Output that holds back the last `tail` events until the log so far has been read.
struct Printer<'a> {
    output: &'a Output,
    /// Shared headings, with the job's number and name.
    heading: Option<(&'a Headings, JobId, String)>,
    tail: Option<usize>,
    held: VecDeque<(String, Value)>,
}

impl Printer<'_> {
    /// Names the job, unless the latest heading does.
    fn heading(&self) -> Result<(), Failure> {
        if let Some((headings, id, name)) = &self.heading
            && headings.latest.replace(Some(*id)) != Some(*id)
            && self.output.mode == Mode::Table
        {
            self.output.line(&format!("==> job {id} {name} <=="))?;
        }
        Ok(())
    }

    fn line(&mut self, job: JobId, line: &Line) -> Result<(), Failure> {
        let Line { attempt, at_ms, text } = line;
        let json = to_json(&LineJson { job: job.0, attempt: attempt.0, at: iso(*at_ms), text });
        self.event(sanitize(text.trim_end()), json)
    }

    fn event(&mut self, text: String, json: Value) -> Result<(), Failure> {
        let Some(tail) = self.tail else {
            self.heading()?;
            return self.output.event(&text, &json);
        };
        self.held.push_back((text, json));
        if self.held.len() > tail {
            self.held.pop_front();
        }
        Ok(())
    }

    /// Prints the held events. Later ones are printed at once.
    fn flush(&mut self) -> Result<(), Failure> {
        self.tail = None;
        std::mem::take(&mut self.held)
            .into_iter()
            .try_for_each(|(text, json)| self.event(text, json))
    }
}

/// Iterates over the attempts that failed or were interrupted, oldest first. Only the last of them
/// has a message.
fn attempt_ends(job: &JobView) -> impl Iterator<Item = Line> {
    let failure = job.failure.as_ref();
    let earlier =
        job.attempts.iter().filter(move |it| failure.is_none_or(|f| it.attempt < f.attempt));
    let earlier = earlier.filter_map(|record| {
        let end = match record.end {
            AttemptEnd::OutOfMemory => "ran out of memory",
            AttemptEnd::Failed => "failed",
            AttemptEnd::Finished | AttemptEnd::Released => return None,
        };
        let text = format!("attempt {} {end} on {}", record.attempt, record.agent);
        Some(Line { attempt: record.attempt, at_ms: record.ended_ms, text })
    });
    earlier.chain(failure.map(|failure| {
        let record = job.attempts.iter().find(|record| record.attempt == failure.attempt);
        let at_ms = record.map(|record| record.ended_ms).or(job.ended_ms).unwrap_or_else(now_ms);
        let end = if failure.kind.is_some() { "failed" } else { "ended" };
        let text = format!("attempt {} {end}: {}", failure.attempt, failure.message);
        Line { attempt: failure.attempt, at_ms, text }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_log_so_far_is_cut_to_its_tail() {
        let output = &Output::new(Mode::Quiet);
        let mut printer = Printer { output, heading: None, tail: Some(2), held: VecDeque::new() };
        for text in ["a", "b", "c"] {
            printer.event(text.into(), Value::Null).unwrap();
        }
        assert_eq!(Vec::from_iter(printer.held.iter().map(|it| it.0.as_str())), ["b", "c"]);
        printer.flush().unwrap();
        printer.event("d".into(), Value::Null).unwrap();
        assert!(printer.held.is_empty());
    }
}
