//! Messages of submissions, and the service for their dry runs.

use std::sync::Arc;

use fleetune_proto::client::Remarks;
use fleetune_proto::v1::check_submission_request::Submission as Message;
use fleetune_proto::v1::submit_outcome::Outcome;
use fleetune_proto::v1::{self, admission_server};
use fleetune_scheduler::state::Submitted;
use fleetune_shared::{RequestId, Submission};
use tonic::{Request, Response, Status};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::Caller;
use crate::requests::submission::{self, request_id_of};

const SPECS_PER_SUBMIT_MAX: usize = 1000;

pub(super) struct Admission(pub(super) Arc<Coordinator>);

#[tonic::async_trait]
impl admission_server::Admission for Admission {
    async fn check(
        &self,
        request: Request<v1::CheckSubmissionRequest>,
    ) -> Result<Response<v1::DryRun>, Status> {
        let (caller, request) = Caller::of(request)?;
        let missing = || Error::Invalid("a check without a submission".into());
        let submission = convert(request.submission.ok_or_else(missing)?)?;
        Ok(Response::new(submission::dry_run(&self.0, &caller, submission).await?.into()))
    }
}

/// Submits jobs or a resumption.
pub(super) async fn submit_jobs(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    message: Message,
) -> Result<(Vec<v1::SubmitOutcome>, Remarks), Error> {
    let (request, submission) = (announce(caller, &message)?, convert(message)?);
    let (outcomes, remarks) =
        submission::submit_jobs(coordinator, caller, request, submission).await?;
    let outcome = |submitted| match submitted {
        Submitted::Accepted(id) => Outcome::Job(id.0),
        Submitted::Refused(why) => Outcome::Refused((*why).into()),
    };
    let outcomes = outcomes.into_iter().map(|it| v1::SubmitOutcome { outcome: Some(outcome(it)) });
    Ok((outcomes.collect(), remarks))
}

/// Submits a sweep or a pipeline, and returns its name.
pub(super) async fn start(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    message: Message,
) -> Result<(String, Remarks), Error> {
    submission::start(coordinator, caller, announce(caller, &message)?, convert(message)?).await
}

/// Names a submission for the audit log, which has invalid ones too, and returns its id.
fn announce(caller: &Caller, message: &Message) -> Result<RequestId, Error> {
    let (id, names): (_, Vec<_>) = match message {
        Message::Jobs(it) => (&it.request_id, it.specs.iter().map(|it| &*it.name).collect()),
        Message::Sweep(it) => (&it.request_id, it.spec.iter().map(|it| &*it.name).collect()),
        Message::Pipeline(it) => (&it.request_id, it.spec.iter().map(|it| &*it.name).collect()),
        // The gate has read the job's number.
        Message::Resume(it) => return request_id_of(it.request_id.clone()),
    };
    caller.set_subject(names.join(", "));
    request_id_of(id.clone())
}

fn convert(message: Message) -> Result<Submission, Error> {
    if let Message::Jobs(v1::SubmitRequest { specs, .. }) = &message
        && !(1..=SPECS_PER_SUBMIT_MAX).contains(&specs.len())
    {
        return Err(Error::LimitExceeded(format!(
            "{} jobs in one submit, expected 1 to {SPECS_PER_SUBMIT_MAX}",
            specs.len()
        )));
    }
    Ok(message.try_into()?)
}
