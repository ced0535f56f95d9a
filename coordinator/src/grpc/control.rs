//! Messages of the requests that change a job.

use fleetune_proto::v1;
use fleetune_scheduler::state::Refusal;
use fleetune_shared::{JobId, Weights};

use crate::coordinator::Coordinator;
use crate::error::Error;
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
