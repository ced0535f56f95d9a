//! Temporary agents: their admission, arrival, departure, replacement by a new key, and expiry.

use fleetune_proto::allocation::Departure;
use fleetune_scheduler::state::agents::temporary::TemporaryChange;
use fleetune_scheduler::state::transitions::siblings::temporary_admission;
use fleetune_scheduler::state::transitions::temporary::{expiry, on_machine, replacement};
use fleetune_scheduler::state::{Admission, Command, Refusal, SecretHash};
use fleetune_shared::AgentName;

use crate::coordinator::Coordinator;
use crate::error::Error;

impl Coordinator {
    /// Adds the machine that an agent has reported to the command that follows its `Join`.
    pub(crate) fn with_machine(&self, agent: &AgentName, command: Command) -> Command {
        match self.sessions.machine(agent) {
            Some(machine) => on_machine(command, machine),
            None => command,
        }
    }

    /// Admits a temporary agent, unless its key has too many names. Returns whether the agent was admitted.
    ///
    /// # Errors
    /// [`Error::Refused`] for its token or name, and as [`Self::replace_temporary`].
    pub(crate) async fn admit_temporary(
        &self,
        agent: &AgentName,
        key_hash: SecretHash,
        admission: Admission,
    ) -> Result<bool, Error> {
        let command = temporary_admission(&self.present_state(), agent, key_hash, admission);
        let Some(command) = command else { return Ok(false) };
        self.propose_admission(command).await.map(|()| true)
    }

    /// Tries an admission first, because a stranger's request must not reach the log.
    async fn propose_admission(&self, command: Command) -> Result<(), Error> {
        let admitted = match self.try_out(command.clone()) {
            Ok(()) => self.propose(&command).await.map(drop),
            refused => refused,
        };
        admitted.map_err(|error| match error {
            Error::Refused(Refusal::Connected(old)) => Error::Unavailable(format!(
                "another temporary agent is still connected as `{old}`; this one takes its name \
                 when it is gone"
            )),
            error => error,
        })
    }

    /// Lets a temporary agent leave unless it has a job. `joined_ms` identifies its session.
    pub(crate) async fn depart(
        &self,
        agent: &AgentName,
        joined_ms: u64,
    ) -> Result<Departure, Error> {
        let leave = TemporaryChange::Leave { agent: agent.clone(), joined_ms };
        match self.propose(&Command::Temporary(leave)).await {
            Ok(_) => Ok(Departure::Granted),
            Err(Error::Refused(Refusal::Connected(_))) => Ok(Departure::Refused),
            Err(error) => Err(error),
        }
    }

    /// Gives a temporary name to a new key, if that may take it. Returns whether it has.
    ///
    /// # Errors
    /// [`Error::Unavailable`] until the old agent is gone, so that the new one tries again.
    pub(crate) async fn replace_temporary(
        &self,
        agent: &AgentName,
        key_hash: SecretHash,
        admission: Option<Admission>,
    ) -> Result<bool, Error> {
        let command = replacement(&self.present_state(), agent, key_hash, admission);
        let Some(command) = command else { return Ok(false) };
        self.propose_admission(command).await.map(|()| true)
    }

    /// Forgets the temporary agents and GPUs that have been gone for long.
    pub(crate) async fn expire_temporary_agents(&self) {
        let Some(command) = expiry(&self.present_state()) else { return };
        if let Err(error) = self.propose(&command).await {
            tracing::warn!(%error, "cannot forget temporary agents that are gone");
        }
    }
}
