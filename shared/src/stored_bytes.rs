//! Sizes of the files that a fleet stores, by user and kind.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ByteSize;

/// Purpose of a stored file. A file with several counts for the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoredKind {
    /// Versions of registered models, with their bases.
    Registered,
    /// Adapters, models, reports and rows that jobs have made.
    Results,
    /// Base models, adapters to start from, and reward models with the other files of rewards.
    Models,
    /// Rows to train or evaluate on.
    Data,
    /// Inputs of trials and stages that have not begun.
    Uploads,
    /// Checkpoints of all jobs but pruned trials.
    Checkpoints,
    /// Checkpoints of pruned trials.
    Pruned,
    /// Logs, metrics and samples.
    Logs,
    /// A kind that a later version has reported.
    #[serde(other)]
    Other,
}

impl StoredKind {
    /// Returns the name in JSON and tables.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Registered => "registered",
            Self::Results => "results",
            Self::Models => "models",
            Self::Data => "data",
            Self::Uploads => "uploads",
            Self::Checkpoints => "checkpoints",
            Self::Pruned => "pruned",
            Self::Logs => "logs",
            Self::Other => "other",
        }
    }
}

/// Bytes that each coordinator stores. Every file counts once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredBytes {
    /// Bytes of each user, without the kinds that have none.
    pub users: BTreeMap<String, BTreeMap<StoredKind, ByteSize>>,
}

impl StoredBytes {
    /// Counts a file.
    pub fn add(&mut self, user: &str, kind: StoredKind, bytes: ByteSize) {
        let sum = self.users.entry(user.to_owned()).or_default().entry(kind).or_default();
        sum.0 = sum.0.saturating_add(bytes.0);
    }

    /// Returns the sums over all users.
    #[must_use]
    pub fn kinds(&self) -> BTreeMap<StoredKind, ByteSize> {
        let mut sums = BTreeMap::<StoredKind, ByteSize>::new();
        for (kind, bytes) in self.users.values().flatten() {
            let sum = sums.entry(*kind).or_default();
            sum.0 = sum.0.saturating_add(bytes.0);
        }
        sums
    }
}
