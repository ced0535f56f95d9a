//! A job of `task: loop`, as its gateway sees it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::view::JobPhase;
use crate::{Attempt, SavedCheckpoint, SavedPath};

/// Outcome of a script, or of one of its sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScriptEnd {
    /// All its steps and saves take effect, even if they must wait for a GPU. The job succeeds.
    Success,
    /// An error or a signal. The job is stopped, and waits for a GPU only to replay answered steps.
    Failure,
}

/// State and settings of a loop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoopView {
    /// Current phase; an idle loop is paused.
    pub phase: JobPhase,
    /// Current or last attempt.
    pub attempt: Attempt,
    /// Number of the last command in the stored checkpoint; 0 without one.
    pub sequence: u64,
    /// Reason why it takes no more commands, once it stops or has ended.
    pub ending: Option<String>,
    /// Name of the base model, as the script gave it.
    pub base_model: String,
    /// Owner of the job.
    pub user: String,
    /// Rank of the adapter.
    pub rank: u64,
    /// Maximum tokens of a row, and of a prompt with its answer.
    pub max_length: u64,
    /// Texts that the script stored with the run.
    pub user_metadata: BTreeMap<String, String>,
    /// Named checkpoints, oldest first. The reply to a change leaves them out.
    pub saves: Vec<SavedCheckpoint>,
}

impl LoopView {
    /// Returns a named checkpoint.
    ///
    /// # Errors
    /// As [`SavedPath::find_in`].
    pub fn saved(&self, path: &SavedPath) -> Result<&SavedCheckpoint, String> {
        path.find_in(&self.saves)
    }
}
