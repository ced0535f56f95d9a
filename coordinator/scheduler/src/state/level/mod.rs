//! Levels of log entries and jobs, for fleets that upgrade one machine at a time.
//!
//! ```text
//!   JSON of an entry ─┐                      ┌─▶ the leader writes it if all members read that level
//!                     ├─ table ─▶ Addition ──┤
//!   JSON of a job ────┘                      └─▶ only agents of that version or later get it
//! ```
//!
//! Only the leader's decisions depend on levels. Applying an entry never does.

mod format;
mod pattern;
mod table;
#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::fmt;
use std::sync::LazyLock;

use fleetune_shared::release::release_of;
use fleetune_shared::weights::PARTIAL_REFERENCE_FILE;
use fleetune_shared::{Artifact, JobSpec};
use serde_json::{Map, Value};

use pattern::Prefilter;
use table::{AgentRule, FOR_AGENTS, LEVELS, Level};

/// Highest level of entries that this version reads.
pub const LEVEL: u32 = LEVELS.len() as u32;

/// All additions, the newest first. Every entry and every job is searched for them.
static ADDITIONS: LazyLock<Vec<(Addition, Prefilter)>> =
    LazyLock::new(|| Addition::newest_first(LEVELS));

/// Key or value that level 1 does not have. It displays as its name in messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Addition {
    level: u32,
    /// First version that reads it.
    pub(crate) version: &'static str,
    pattern: &'static str,
}

impl Addition {
    /// Returns the addition with the highest level in the JSON of an [`Entry`](super::Entry).
    #[must_use]
    pub fn in_entry(json: &str) -> Option<Self> {
        Self::newest("entry", json, None)
    }

    /// Returns the same without parsing an entry only to find its reading of the clocks, which
    /// nearly all have.
    #[must_use]
    pub fn in_encoded(json: &str, is_timed: bool) -> Option<Self> {
        Self::newest("entry", json, is_timed.then_some("entry.clocks"))
    }

    /// Returns the same for a job, or what only its agent must know, if that is newer.
    pub(crate) fn in_job(spec: &JobSpec) -> Option<Self> {
        let json = serde_json::to_string(spec).expect("the keys of its maps are text");
        let found = FOR_AGENTS.iter().filter(|rule| (rule.applies)(spec));
        let found = found.map(|&AgentRule { level, name, .. }| Self::for_agents(level, name));
        found.max().max(Self::newest("spec", &json, None))
    }

    /// Returns the file of a checkpoint that older agents cannot resume from.
    pub(crate) fn in_checkpoint(checkpoint: &Artifact) -> Option<Self> {
        checkpoint.file(PARTIAL_REFERENCE_FILE).map(|_| Self::for_agents(4, PARTIAL_REFERENCE_FILE))
    }

    fn for_agents(level: u32, name: &'static str) -> Self {
        Self { level, version: LEVELS[level as usize - 1].version, pattern: name }
    }

    /// Returns the level of data whose newest addition is `newest`.
    #[must_use]
    pub fn level_of(newest: Option<Self>) -> u32 {
        newest.map_or(1, |addition| addition.level)
    }

    /// Returns whether a version of Fleetune reads it. An unknown version does not.
    pub(crate) fn is_read_by(self, version: &str) -> bool {
        release_of(version) >= release_of(self.version)
    }

    /// Searches `json` as the value of the key `root`. Parses it only if its text has all names of
    /// a pattern. Text that cannot be parsed counts as a match, which is the safe side.
    fn newest(root: &str, json: &str, known: Option<&str>) -> Option<Self> {
        let rooted = |value| Value::Object(Map::from_iter([(root.to_owned(), value)]));
        let value = LazyCell::new(|| serde_json::from_str(json).map(rooted));
        #[cfg(not(test))]
        let additions = ADDITIONS.as_slice();
        #[cfg(test)]
        let additions = tests::TABLE.get();
        let found = additions.iter().find(|(Self { pattern, .. }, prefilter)| {
            known == Some(*pattern)
                || prefilter.may_occur(json)
                    && value.as_ref().map_or(true, |value| pattern::occurs(pattern, value))
        });
        found.map(|(addition, _)| *addition)
    }

    fn newest_first(levels: &'static [Level]) -> Vec<(Self, Prefilter)> {
        let additions = levels.iter().enumerate().rev().flat_map(|(at, level)| {
            let version = level.version;
            level.patterns().map(move |pattern| Self { level: at as u32 + 1, version, pattern })
        });
        additions.map(|addition| (addition, Prefilter::new(addition.pattern))).collect()
    }
}

impl fmt::Display for Addition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&pattern::describe(self.pattern))
    }
}

/// Returns whether a version reads more than level 1, which stands for all earlier releases.
pub(in crate::state) fn has_levels(version: &str) -> bool {
    reads_level(version, 2)
}

/// Returns whether a version has reached a level, counted from 1.
pub(super) fn reads_level(version: &str, level: u32) -> bool {
    release_of(version) >= release_of(LEVELS[level as usize - 1].version)
}

/// Returns whether a version reads level 3, which brought images.
pub(in crate::state) fn has_images(version: &str) -> bool {
    reads_level(version, 3)
}
