//! Messages of the requests that stop and resume a job.

use std::sync::Arc;

use fleetune_proto::v1::{self, submit_outcome::Outcome};
use fleetune_scheduler::state::{Refusal, Submitted};
use fleetune_shared::{JobId, JobSpec, Weights};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::submission::{self, check, owner_of, request_id_of};
use crate::requests::{Caller, control};

/// Accepts the refusal to change a job that has ended. The reply shows its phase.
pub(super) fn unless_ended<T>(outcome: Result<T, Error>) -> Result<(), Error> {
    match outcome {
        Ok(_) | Err(Error::Refused(Refusal::Ended { .. })) => Ok(()),
        Err(error) => Err(error),
    }
}

pub(super) async fn stop(
    coordinator: &Coordinator,
    caller: &Caller,
    request: v1::StopJobRequest,
) -> Result<(), Error> {
    let keep = request.keep.map(|_| Weights::try_from(request.keep())).transpose()?;
    unless_ended(control::stop(coordinator, caller, JobId(request.job), keep).await)
}

pub(super) async fn resume(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: v1::ResumeJobRequest,
) -> Result<v1::SubmitOutcome, Error> {
    let v1::ResumeJobRequest { job, request_id, spec, priority } = request;
    let (from, request) = (JobId(job), request_id_of(request_id)?);
    let submitted = match spec.map(JobSpec::try_from).transpose()? {
        None => control::resume(coordinator, caller, request, from, priority).await?,
        Some(spec) => {
            let user = owner_of(caller, spec.user)?;
            let spec = check(coordinator, JobSpec { user, ..spec })?;
            submission::resume(coordinator, caller, request, spec, from).await?
        }
    };
    Ok(outcome(submitted))
}

pub(super) fn outcome(submitted: Submitted) -> v1::SubmitOutcome {
    let outcome = match submitted {
        Submitted::Accepted(id) => Outcome::Job(id.0),
        Submitted::Refused(why) => Outcome::Refused((*why).into()),
    };
    v1::SubmitOutcome { outcome: Some(outcome) }
}
