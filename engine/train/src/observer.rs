//! Observer interface of training runs.

use fleetune_shared::{RewardRequest, Scores, TrainerEvent};

use crate::{EngineError, Result};

/// Receives the events of a run and can stop it.
pub trait Observer {
    /// Handles an event.
    fn event(&mut self, event: TrainerEvent);

    /// Returns whether the run must stop. Called after every micro-batch; the run writes a
    /// checkpoint first.
    fn stop_requested(&self) -> bool {
        false
    }

    /// Scores answers with each `command` and `http` of the recipe's `rewards`, in their order. The
    /// engine itself starts no program and opens no connection.
    ///
    /// Returns `None` if a stop was requested meanwhile.
    ///
    /// # Errors
    /// Any error ends the run, after a checkpoint of its last step.
    fn external_rewards(&mut self, _request: &RewardRequest) -> Result<Option<Vec<Scores>>> {
        Err(EngineError::input("rewards: `command` and `http` are not available here"))
    }

    /// Returns the tokens of one answer to each of `prompts`, like TRL's `rollout_func`, or `None` to
    /// let the model sample them.
    fn answers(&mut self, _prompts: &[&[u32]]) -> Option<Vec<Vec<u32>>> {
        None
    }
}
