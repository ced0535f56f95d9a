//! Settings of `task: loop`, whose rows, losses and optimizer steps come from a user's script.

use std::time::Duration;

use super::super::RecipeKeys;
use super::Recipe;

/// Settings that only a loop has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoopSettings {
    /// Time without a command after which the trainer pauses and frees its GPU.
    pub idle: Duration,
    /// Time without a gateway after which the job is stopped.
    pub disconnect: Duration,
    /// Answers that are decoded at a time.
    pub sequences: usize,
}

impl LoopSettings {
    /// Reason why nothing but a gateway starts a loop, for error messages.
    pub const NEEDS_SCRIPT: &str = "`task: loop` takes its steps from a script; start it with `fleetune loop -- python SCRIPT`";
}

impl RecipeKeys {
    /// Checks that the run can start without a script.
    ///
    /// # Errors
    /// [`LoopSettings::NEEDS_SCRIPT`] for a loop.
    pub fn require_standalone(&self) -> Result<(), &'static str> {
        if self.kind().is_scripted() { Err(LoopSettings::NEEDS_SCRIPT) } else { Ok(()) }
    }
}

impl Recipe {
    /// Returns the settings of a loop; `None` for other tasks.
    #[must_use]
    pub fn loop_settings(&self) -> Option<LoopSettings> {
        self.loop_settings
    }

    /// Returns whether the task samples answers from the model: in rollouts, or for a script.
    #[must_use]
    pub fn samples_answers(&self) -> bool {
        self.max_num_seqs().is_some()
    }

    /// Returns the answers that are decoded at a time; `None` for a task that samples none.
    #[must_use]
    pub fn max_num_seqs(&self) -> Option<usize> {
        let of_rollouts = self.objective.online().map(|online| online.generation.wave);
        of_rollouts.or(self.loop_settings.map(|settings| settings.sequences))
    }
}
