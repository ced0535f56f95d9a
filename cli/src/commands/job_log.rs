//! Logs of jobs, for `job logs`, `sweep logs` and `pipeline logs`.

use std::collections::VecDeque;

use clap::Args;
use fleetune_proto::Client;
use fleetune_proto::internal::{JobEvent, ReadsJobs};
use fleetune_shared::internal::{JobDetails, JobLine};
use fleetune_shared::{Attempt, AttemptEnd, JobId};
use serde_json::{Value, json};

use crate::Failure;
use crate::fleet::format_step;
use crate::output::{Mode, Output, iso, now_ms, sanitize, sanitize_line};

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct LogArgs {
    /// Leave out the steps and their evaluations
    #[arg(long)]
    no_steps: bool,
    /// Begin with the last N messages and steps of a job
    #[arg(long, short = 'n', value_name = "N", alias = "lines")]
    tail: Option<usize>,
}

impl LogArgs {
    /// Prints the logs so far, each under the name of its job.
    pub(crate) async fn print_all(
        self,
        client: &Client,
        jobs: &[JobLine],
        output: &Output,
    ) -> Result<(), Failure> {
        if jobs.is_empty() {
            output.note("there is no job with a log");
        }
        for job in jobs {
            if output.mode == Mode::Table {
                output.line(&format!("==> job {} {} <==", job.id, sanitize_line(&job.name)))?;
            }
            Box::pin(self.print(client, job.id, false, output)).await?;
        }
        Ok(())
    }

    /// Prints a job's log, up to its end if it `follows`, and returns the job.
    pub(crate) async fn print(
        self,
        client: &Client,
        id: JobId,
        follows: bool,
        output: &Output,
    ) -> Result<JobDetails, Failure> {
        let mut job = client.views().job(id).await?;
        let mut watch = client.views().watch(id, true);
        let mut printed: Option<Attempt> = None;
        let mut printer = Printer { output, tail: self.tail, held: VecDeque::new() };
        // Prints the new ends of the attempts before `next`.
        let mut print_ends = |printer: &mut Printer<'_>, job: &JobDetails, next: Attempt| {
            for end in attempt_ends(job).filter(|end| end.attempt < next) {
                if Some(end.attempt) > printed {
                    printed = Some(end.attempt);
                    printer.line(id, &end)?;
                }
            }
            Ok::<_, Failure>(())
        };
        // The coordinator sends the lines and steps so far, and then the job.
        while let Some(event) = watch.next().await? {
            match event {
                JobEvent::Log(line) => {
                    print_ends(&mut printer, &job, line.attempt)?;
                    let (attempt, at_ms, text) = (line.attempt, line.at_ms, line.text);
                    printer.line(id, &Line { attempt, at_ms, text })?;
                }
                JobEvent::Metrics(step) if output.mode == Mode::Table && !self.no_steps => {
                    printer.event(format_step(&step, job.steps_total), Value::Null)?;
                }
                JobEvent::Job(now) => {
                    job = *now;
                    print_ends(&mut printer, &job, Attempt(u32::MAX))?;
                    printer.flush()?;
                    if !follows {
                        break;
                    }
                }
                JobEvent::Metrics(_) | JobEvent::Samples(_) => {}
            }
        }
        Ok(job)
    }
}

/// Line of the log, or the end of an attempt.
struct Line {
    attempt: Attempt,
    at_ms: u64,
    text: String,
}

/// Output that holds back the last `tail` events until the log so far has been read.
struct Printer<'a> {
    output: &'a Output,
    tail: Option<usize>,
    held: VecDeque<(String, Value)>,
}

impl Printer<'_> {
    fn line(&mut self, job: JobId, line: &Line) -> Result<(), Failure> {
        let Line { attempt, at_ms, text } = line;
        let json = json!({"job": job, "attempt": attempt, "at": iso(*at_ms), "text": text});
        self.event(sanitize(text.trim_end()), json)
    }

    fn event(&mut self, text: String, json: Value) -> Result<(), Failure> {
        let Some(tail) = self.tail else { return self.output.event(&text, &json) };
        self.held.push_back((text, json));
        if self.held.len() > tail {
            self.held.pop_front();
        }
        Ok(())
    }

    /// Prints the held events. Later ones are printed at once.
    fn flush(&mut self) -> Result<(), Failure> {
        self.tail = None;
        self.held.drain(..).try_for_each(|(text, json)| self.output.event(&text, &json))
    }
}

/// Iterates over the attempts that failed or were interrupted, oldest first. Only the last of them
/// has a message.
fn attempt_ends(job: &JobDetails) -> impl Iterator<Item = Line> {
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
        let mut printer = Printer { output, tail: Some(2), held: VecDeque::new() };
        for text in ["a", "b", "c"] {
            printer.event(text.into(), Value::Null).unwrap();
        }
        assert_eq!(Vec::from_iter(printer.held.iter().map(|it| it.0.as_str())), ["b", "c"]);
        printer.flush().unwrap();
        printer.event("d".into(), Value::Null).unwrap();
        assert!(printer.held.is_empty());
    }
}
