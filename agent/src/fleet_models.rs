//! The way from the threads that score completions to the models that the fleet serves.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use fleetune_proto::client::judges::{grade_as_user, grade_for_job};
use fleetune_proto::v1::{GradeReply, GradeRequest};
use fleetune_proto::{Client, ErrorCode};
use fleetune_rewards::externals::judge::{ModelReply, ServedModels};
use serde_json::Value;
use tokio::runtime::Handle;

use crate::attempt::AttemptId;

/// Longest time between two looks at `stop`.
const POLL: Duration = Duration::from_millis(20);

/// Served models, as a user or an attempt of a job may ask them.
#[derive(Debug)]
pub struct FleetModels {
    client: Client,
    attempt: Option<AttemptId>,
    runtime: Handle,
}

impl FleetModels {
    /// Asks with the credentials of `client`, which must have been made on `runtime`.
    #[must_use]
    pub fn of_user(client: Client, runtime: Handle) -> Self {
        Self { client, attempt: None, runtime }
    }

    /// Asks as the agent of `attempt`, on the current runtime.
    pub(crate) fn of_attempt(client: Client, attempt: AttemptId) -> Self {
        Self { client, attempt: Some(attempt), runtime: Handle::current() }
    }
}

impl ServedModels for FleetModels {
    fn chat(&self, model: &str, body: &Value, stop: &dyn Fn() -> bool) -> Option<ModelReply> {
        let (sender, replies) = mpsc::channel();
        let asking = ask(self.client.clone(), self.attempt, model.to_owned(), body.to_string());
        // The runtime may be waiting for this thread to end, so the thread does not block on it.
        let task = self.runtime.spawn(async move { _ = sender.send(Box::pin(asking).await) });
        loop {
            match replies.recv_timeout(POLL) {
                Ok(reply) => return Some(reply),
                Err(RecvTimeoutError::Timeout) if !stop() => {}
                Err(RecvTimeoutError::Timeout) => {
                    task.abort();
                    return None;
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return Some(ModelReply::Unreachable("the request was dropped".into()));
                }
            }
        }
    }
}

async fn ask(
    client: Client,
    attempt: Option<AttemptId>,
    model: String,
    body: String,
) -> ModelReply {
    let reply = match attempt {
        Some(AttemptId { job, attempt }) => {
            let request = GradeRequest { job: job.0, attempt: attempt.0, model, body: body.into() };
            Box::pin(grade_for_job(&client, request)).await
        }
        None => Box::pin(grade_as_user(&client, body)).await,
    };
    match reply {
        Ok(GradeReply { status, body }) => {
            ModelReply::Http(u16::try_from(status).unwrap_or(u16::MAX), body)
        }
        Err(error) if error.code == ErrorCode::Unavailable => {
            ModelReply::Unreachable(error.message)
        }
        Err(error) => ModelReply::Refused(error.message),
    }
}
