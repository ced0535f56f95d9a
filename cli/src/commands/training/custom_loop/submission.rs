//! Submission of a gateway's jobs.
//!
//! It reads untrusted files, so it needs the resource limits of `submit`. The script must not inherit
//! those. Each submission therefore runs our command line again, with the job in its environment.

use std::pin::Pin;
use std::process::Stdio;
use std::{env, io};

use fleetune_gateway::{Host, NewJob};
use fleetune_shared::JobId;
use serde::Deserialize;
use serde_json::json;
use tokio::process::Command;

use crate::Failure;
use crate::commands::submission::{TrainingArgs, submit_loop};
use crate::context::Context;
use crate::output::Output;
use crate::recipe::Changes;

/// Environment variable of the child with a [`NewJob`] as JSON.
pub(super) const JOB_VARIABLE: &str = "FLEETUNE_LOOP_NEW_JOB";

/// Output of the child.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Job(JobId),
    Error { message: String, hint: Option<String> },
}

pub(super) struct ChildSubmitter(pub(super) Output);

impl Host for ChildSubmitter {
    fn submit(&self, job: NewJob) -> Pin<Box<dyn Future<Output = Result<JobId, String>> + Send>> {
        Box::pin(async move {
            match start_child(&job).await {
                Ok(Outcome::Job(id)) => Ok(id),
                Ok(Outcome::Error { message, hint: Some(hint) }) => {
                    Err(format!("{message}; {hint}"))
                }
                Ok(Outcome::Error { message, hint: None }) => Err(message),
                Err(error) => Err(format!("the process that submits the job failed: {error}")),
            }
        })
    }

    fn note(&self, line: &str) {
        self.0.interject(line);
    }
}

async fn start_child(job: &NewJob) -> io::Result<Outcome> {
    let child = Command::new(fleetune_agent::own_program())
        .args(env::args_os().skip(1))
        .env(JOB_VARIABLE, serde_json::to_string(job)?)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        // The script decides what Ctrl-C ends.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    let ended = child.wait_with_output().await?;
    serde_json::from_slice(&ended.stdout).map_err(|_| {
        io::Error::other(format!("{}; see the output of `fleetune loop`", ended.status))
    })
}

/// Submits `job`, and prints an [`Outcome`].
pub(super) async fn run_child(
    context: &Context,
    job: &str,
    changes: Changes,
    args: &TrainingArgs,
) -> Result<(), Failure> {
    let job = serde_json::from_str(job)
        .map_err(|error| Failure::usage(&format!("{JOB_VARIABLE}: {error}")))?;
    let outcome = match Box::pin(submit_loop(context, job, changes, args)).await {
        Ok(id) => json!({"job": id}),
        Err(Failure::Error(report)) => {
            if let Some(detail) = &report.detail {
                context.output.note(&detail.text);
            }
            report.json()
        }
        Err(failure) => return Err(failure),
    };
    context.output.line(&outcome.to_string())
}
