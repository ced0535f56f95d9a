//! JSON of the commands whose result is one value.

use schemars::JsonSchema;
use serde::Serialize;

/// `coordinator du` prints the bytes in the folders `blobs`, `jobs` and `raft`.
/// The following commands print an object with one key.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum OneKey {
    /// `card`: From `adapters card`, the model card as Markdown.
    Card {
        card: String,
    },
    /// `agent`: From `agent remove`, the agent's name.
    Agent {
        agent: String,
    },
    /// `removed`: From `coordinator gc`, the number of removed files, and from `coordinator remove`
    /// the id of the removed coordinator.
    RemovedFiles {
        removed: u64,
    },
    RemovedMember {
        removed: String,
    },
    /// `leader`: From `coordinator transfer`, the id of the new leader.
    Leader {
        leader: String,
    },
}
