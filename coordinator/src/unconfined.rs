//! Rule for machines without a sandbox: they work only for a fleet to which nobody but its owner submits.
//!
//! The rule is about the fleet and not about each job, because users share servers, and an admin can
//! submit under any name. An agent without a sandbox is refused while there is another submitter, and
//! a further submitter is refused while such an agent is connected.

use fleetune_scheduler::state::State;
use fleetune_shared::{AgentName, Role, UserName};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::local_admin::is_local_admin;
use crate::security::has_had_token;

const SEE: &str = "see `fleetune docs set-up#what-a-machine-needs`";

/// Returns a user besides the owner who can submit, or who has left jobs from the time when they could.
pub(crate) fn other_submitter(state: &State) -> Option<&str> {
    let submitters = state.access().users().filter(|(_, role)| *role >= Role::Submitter);
    let former =
        state.jobs().map(|job| job.spec.user.as_str()).filter(|user| has_had_token(state, user));
    submitters.map(|(name, _)| name.as_str()).chain(former).find(|name| !is_local_admin(name))
}

/// Returns an error unless the fleet can take `agent`, which has no sandbox.
pub(crate) fn admit_agent(state: &State, agent: &AgentName) -> Result<(), Error> {
    let Some(user) = other_submitter(state) else { return Ok(()) };
    Err(Error::Denied(format!(
        "agent `{agent}` has no sandbox, which the jobs of `{user}` need; use Linux with Landlock and \
         seccomp, or revoke the other submitters and remove their jobs, for which `fleetune \
         coordinator` runs the fleet without an agent; {SEE}"
    )))
}

/// Returns an error if `user` would submit to an agent that has no sandbox.
pub(crate) fn admit_user(
    coordinator: &Coordinator,
    user: &UserName,
    role: Role,
) -> Result<(), Error> {
    let Some(agent) = coordinator.sessions.without_sandbox().pop() else { return Ok(()) };
    // The owner can submit under any name, and such jobs would become this user's.
    let has_jobs = |state: &State| state.jobs().any(|job| job.spec.user == user.as_str());
    if is_local_admin(user.as_str()) || (role < Role::Submitter && !coordinator.state(has_jobs)) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "agent `{agent}` has no sandbox, which the jobs of `{user}` would need; use Linux with \
         Landlock and seccomp, or admit only viewers without jobs; {SEE}"
    )))
}

/// Ends the sessions of agents that have joined while a submitter was being admitted. They are refused
/// when they return.
pub(crate) fn end_refused_sessions(coordinator: &Coordinator) {
    for agent in coordinator.sessions.without_sandbox() {
        if coordinator.state(|state| other_submitter(state).is_some()) {
            coordinator.sessions.end(&agent);
        }
    }
}
