//! Observer interface of training runs.

use std::collections::BTreeMap;

use fleetune_model::decode::Constraint;
use fleetune_model::generate::TextCodec;
use fleetune_shared::{Notice, RewardRequest, Scores, TrainerEvent};
use serde_json::{Map, Value};

use crate::links::Links;
use crate::{EngineError, Result};

/// Receives the events of a run and can stop it.
pub trait Observer {
    /// Handles an event.
    fn event(&mut self, event: TrainerEvent);

    /// Handles a note or a warning. By default it is a line of the log.
    fn notice(&mut self, notice: Notice) {
        self.event(TrainerEvent::Log { message: notice.to_string() });
    }

    /// Returns whether the run must stop. Called after every micro-batch; the run writes a
    /// checkpoint first.
    fn stop_requested(&self) -> bool {
        false
    }

    /// Scores answers with each external one of the recipe's `rewards`, in their order. The
    /// engine itself starts no program and opens no connection.
    ///
    /// Returns `None` if a stop was requested meanwhile.
    ///
    /// # Errors
    /// Any error ends the run, after a checkpoint of its last step.
    fn external_rewards(&mut self, _request: &RewardRequest) -> Result<Option<Vec<Scores>>> {
        Err(EngineError::input("rewards: `python`, `command` and `http` are not available here"))
    }

    /// Scores answers with each external one of the recipe's `scorers`, as
    /// [`Self::external_rewards`] does with its `rewards`.
    ///
    /// # Errors
    /// Any error ends the run, after a checkpoint of its last step.
    fn external_scorers(&mut self, _request: &RewardRequest) -> Result<Option<Vec<Scores>>> {
        Err(EngineError::input("scorers: `python`, `command` and `http` are not available here"))
    }

    /// Returns the rule by which the answer to `prompt` follows the recipe's `response_format`. The
    /// engine itself compiles no grammar.
    ///
    /// # Errors
    /// If the JSON Schema cannot be enforced.
    fn grammar(
        &mut self,
        _format: &Map<String, Value>,
        _codec: &TextCodec,
        _prompt: &[u32],
    ) -> Result<Box<dyn Constraint>> {
        Err(EngineError::input("`response_format` is not available here"))
    }

    /// Hands over the links to the workers of a run with `use_idle_gpus`. Without any, it has one GPU.
    fn links(&mut self) -> Option<Links> {
        None
    }

    /// Notes the completed epochs for the next call of [`Self::external_rewards`].
    fn set_epoch(&mut self, _epoch: f64) {}

    /// Returns the metrics that the rewards have logged in the last such call.
    fn reward_metrics(&self) -> BTreeMap<String, f64> {
        BTreeMap::new()
    }

    /// Returns the tokens of one answer to each of `prompts`, like TRL's `rollout_func`, or `None` to
    /// let the model sample them. The ids of a prompt with images lack their pixels; the passes that
    /// learn from the answers have them. In a run with tools it is called for each round of turns,
    /// and a prompt includes the earlier turns and results of its answer.
    fn answers(&mut self, _prompts: &[&[u32]]) -> Option<Vec<Vec<u32>>> {
        None
    }
}
