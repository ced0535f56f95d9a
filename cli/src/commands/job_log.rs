//! Logs of jobs, for `job logs`, `sweep logs` and `pipeline logs`.

use clap::Args;
use fleetune_proto::Client;
use fleetune_proto::internal::{JobEvent, ReadsJobs};
use fleetune_shared::internal::{JobDetails, JobLine};
use fleetune_shared::{Attempt, AttemptEnd, JobId};
use serde_json::json;

use crate::Failure;
use crate::fleet::format_step;
use crate::output::{Mode, Output, iso, now_ms, sanitize, sanitize_line};

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct LogArgs {
    /// Leave out the steps and their evaluations
    #[arg(long)]
    no_steps: bool,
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
        // Prints the new ends of the attempts before `next`.
        let mut print_ends = |job: &JobDetails, next: Attempt| {
            for end in attempt_ends(job).filter(|end| end.attempt < next) {
                if Some(end.attempt) > printed {
                    printed = Some(end.attempt);
                    print(output, id, &end)?;
                }
            }
            Ok::<_, Failure>(())
        };
        // The coordinator sends the lines and steps so far, and then the job.
        while let Some(event) = watch.next().await? {
            match event {
                JobEvent::Log(line) => {
                    print_ends(&job, line.attempt)?;
                    let (attempt, at_ms, text) = (line.attempt, line.at_ms, line.text);
                    print(output, id, &Line { attempt, at_ms, text })?;
                }
                JobEvent::Metrics(step) if output.mode == Mode::Table && !self.no_steps => {
                    output.line(&format_step(&step, job.steps_total))?;
                }
                JobEvent::Job(now) => {
                    job = *now;
                    print_ends(&job, Attempt(u32::MAX))?;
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

fn print(output: &Output, job: JobId, line: &Line) -> Result<(), Failure> {
    let Line { attempt, at_ms, text } = line;
    let json = json!({"job": job, "attempt": attempt, "at": iso(*at_ms), "text": text});
    output.event(&sanitize(text.trim_end()), &json)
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
