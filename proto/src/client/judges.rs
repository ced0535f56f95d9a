//! Requests to served models that judge: a user's over `/v1`, and an agent's for a job.

use fleetune_shared::JobId;
use fleetune_shared::pinned_model::pinned_model;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tonic::codegen::http::Method;

use super::chat::{CHAT_PATH, read_message};
use super::{Client, ClientError, ErrorCode};
use crate::v1::judges_client::JudgesClient;
use crate::v1::{GradeReply, GradeRequest};

/// Returns the form of a served model's name that always means the same weights, and their job unless
/// they are a registered version.
///
/// # Errors
/// [`ErrorCode::NotFound`] if the user has no such model, or any other [`ClientError`].
pub async fn pinned_name_of_model(
    client: &Client,
    name: &str,
) -> Result<(String, Option<JobId>), ClientError> {
    let path = format!("/v1/models/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
    let (head, body) = client.send_http(Method::GET, &path, String::new()).await?.into_parts();
    if !head.status.is_success() {
        return Err(client.read_error(head.status, body).await?);
    }
    let card: Value = serde_json::from_slice(&read_message(body).await?).unwrap_or_default();
    let unknown = || ClientError::new(ErrorCode::Internal, "the coordinator named no job for it");
    if let Some(pinned) = card["version"].as_str() {
        return Ok((pinned.to_owned(), None));
    }
    let job = card["job"].as_u64().map(JobId).ok_or_else(unknown)?;
    Ok((pinned_model(name, job), Some(job)))
}

/// Sends the JSON `body` to `/v1/chat/completions`, and returns the reply whatever its status.
///
/// # Errors
/// [`ErrorCode::Unavailable`] if no coordinator answers.
pub async fn grade_as_user(client: &Client, body: String) -> Result<GradeReply, ClientError> {
    let (head, body) = client.send_http(Method::POST, CHAT_PATH, body).await?.into_parts();
    Ok(GradeReply { status: head.status.as_u16().into(), body: read_message(body).await? })
}

/// Asks a judge of the job that this agent runs. It has no time limit and is not repeated.
///
/// # Errors
/// [`ErrorCode::Unavailable`] if it may succeed later, and another [`ClientError`] for a refusal.
pub async fn grade_for_job(
    client: &Client,
    request: GradeRequest,
) -> Result<GradeReply, ClientError> {
    match JudgesClient::new(client.transport()).grade(request).await {
        Ok(reply) => Ok(reply.into_inner()),
        Err(status) => {
            client.note_failure(&status);
            Err(client.error_of(&status))
        }
    }
}
