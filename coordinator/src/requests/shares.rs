//! Shares of jobs. Each names a user of the fleet, and never passes to the next user of that name.

use fleetune_scheduler::state::{Command, Refusal, State};
use fleetune_shared::{JobId, UserName};

use super::caller::Caller;
use super::once;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::security::is_user;

/// Lets a user read a job, or ends that. The caller must be allowed to change the job.
pub(crate) async fn share(
    coordinator: &Coordinator,
    caller: &Caller,
    job: JobId,
    user: UserName,
    shared: bool,
) -> Result<(), Error> {
    if shared && !coordinator.state(|state| is_user(state, user.as_str())) {
        return Err(Error::Invalid(format!(
            "the fleet has no user `{user}`; an admin creates one with `fleetune token create --user \
             {user}`"
        )));
    }
    once::propose(coordinator, caller, Command::ShareJob { job, user, shared }).await
}

/// Ends all shares with a name that no user has. Call it after a user is revoked, and before one is
/// created: earlier releases shared with any name, and a leader may fail halfway.
pub(crate) async fn end_void(coordinator: &Coordinator, name: &UserName) -> Result<(), Error> {
    coordinator.node.read_barrier().await?;
    for job in coordinator.state(|state| void_shares(state, name)) {
        let command = Command::ShareJob { job, user: name.clone(), shared: false };
        match coordinator.propose(&command).await {
            // The job was removed meanwhile.
            Ok(_) | Err(Error::Refused(Refusal::UnknownJob(_))) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the jobs that are shared with `name`, unless a user has that name.
fn void_shares(state: &State, name: &UserName) -> Vec<JobId> {
    if is_user(state, name.as_str()) {
        return Vec::new();
    }
    state.jobs().filter(|job| job.readers.contains(name)).map(|job| job.id).collect()
}
