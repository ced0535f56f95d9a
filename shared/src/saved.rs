//! Checkpoints that a loop has saved under a name, and their paths.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{Artifact, ArtifactKind, JobId, Weights};

/// Maximum length of a saved checkpoint's name.
pub const NAME_CHARS_MAX: usize = 200;

/// Purpose of a saved checkpoint. Each kind has its own names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SavedKind {
    /// Adapter and optimizer state, to resume from.
    Weights,
    /// Adapter to sample from.
    SamplerWeights,
    /// Adapter to download.
    ExternalWeights,
}

impl fmt::Display for SavedKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Weights => "weights",
            Self::SamplerWeights => "sampler_weights",
            Self::ExternalWeights => "external_weights",
        })
    }
}

impl FromStr for SavedKind {
    type Err = SavedPathError;
    fn from_str(text: &str) -> Result<Self, SavedPathError> {
        let kinds = [Self::Weights, Self::SamplerWeights, Self::ExternalWeights];
        let found = kinds.into_iter().find(|kind| kind.to_string() == text);
        found.ok_or_else(|| refused(text, "the kind weights, sampler_weights or external_weights"))
    }
}

/// Path such as `tinker://7/weights/final`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SavedPath {
    /// Loop that saved the checkpoint.
    pub job: JobId,
    /// Purpose of the checkpoint.
    pub kind: SavedKind,
    /// Name that the script gave it.
    pub name: String,
}

/// Reason why a text is no [`SavedPath`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{found:?} cannot name a checkpoint, expected {expected}")]
pub struct SavedPathError {
    found: String,
    expected: String,
}

fn refused(found: &str, expected: &str) -> SavedPathError {
    SavedPathError { found: found.chars().take(120).collect(), expected: expected.into() }
}

impl SavedPath {
    /// Start of every path. Tinker's SDK accepts no other.
    pub const SCHEME: &str = "tinker://";

    /// Creates a path.
    ///
    /// # Errors
    /// If the name is empty or too long, or has a slash or a control character.
    pub fn new(job: JobId, kind: SavedKind, name: &str) -> Result<Self, SavedPathError> {
        let is_valid = (1..=NAME_CHARS_MAX).contains(&name.chars().count())
            && !name.chars().any(|c| c == '/' || c.is_control());
        if !is_valid {
            let expected =
                format!("a name of 1 to {NAME_CHARS_MAX} printable characters without `/`");
            return Err(refused(name, &expected));
        }
        Ok(Self { job, kind, name: name.into() })
    }

    /// Finds the checkpoint among those of its job.
    ///
    /// # Errors
    /// A message for the user if it is not there.
    pub fn find_in<'a>(&self, saves: &'a [SavedCheckpoint]) -> Result<&'a SavedCheckpoint, String> {
        let job = self.job;
        saves.iter().find(|saved| saved.path == *self).ok_or_else(|| {
            format!(
                "`{self}` was never saved, has expired or was deleted; `fleetune job show {job}` \
                 lists the saved checkpoints"
            )
        })
    }
}

impl fmt::Display for SavedPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}/{}/{}", Self::SCHEME, self.job, self.kind, self.name)
    }
}

impl FromStr for SavedPath {
    type Err = SavedPathError;
    fn from_str(text: &str) -> Result<Self, SavedPathError> {
        let malformed = || refused(text, "tinker://JOB/KIND/NAME with the number of a job");
        let rest = text.strip_prefix(Self::SCHEME).ok_or_else(malformed)?;
        let (job, rest) = rest.split_once('/').ok_or_else(malformed)?;
        let (kind, name) = rest.split_once('/').ok_or_else(malformed)?;
        let number = job.parse().ok().filter(|_| !job.starts_with(['0', '+']));
        Self::new(JobId(number.ok_or_else(malformed)?), kind.parse()?, name)
    }
}

impl TryFrom<String> for SavedPath {
    type Error = SavedPathError;
    fn try_from(text: String) -> Result<Self, SavedPathError> {
        text.parse()
    }
}

impl From<SavedPath> for String {
    fn from(path: SavedPath) -> Self {
        path.to_string()
    }
}

/// Checkpoint that a loop keeps under a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedCheckpoint {
    /// Job, kind and name.
    pub path: SavedPath,
    /// A checkpoint for [`SavedKind::Weights`], and otherwise an adapter with its report.
    pub artifact: Artifact,
    /// Time at which it was named.
    pub saved_ms: u64,
    /// Age at which it expires; `None` to keep it as long as the job's other files.
    pub ttl_ms: Option<u64>,
}

impl SavedCheckpoint {
    /// Returns the adapter in PEFT's format, with its [report](Artifact::report).
    #[must_use]
    pub fn weights(&self) -> Option<Artifact> {
        match self.artifact.kind {
            ArtifactKind::Checkpoint => self.artifact.weights(Weights::Latest),
            _ => Some(self.artifact.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_three_valid_parts_are_a_path_and_it_prints_as_written() {
        let parts =
            ["7", "07", "+7", "0", "", "weights", "sampler_weights", "ü @best", "a/b", "\n"];
        for job in parts {
            for (kind, name) in parts.iter().flat_map(|kind| parts.map(|name| (kind, name))) {
                let text = format!("tinker://{job}/{kind}/{name}");
                let is_valid =
                    job == "7" && kind.ends_with("weights") && !["", "a/b", "\n"].contains(&name);
                let printed = text.parse::<SavedPath>().ok().map(String::from);
                assert_eq!(printed, is_valid.then_some(text));
            }
        }
        assert!(SavedPath::new(JobId(1), SavedKind::Weights, &"x".repeat(201)).is_err());
    }
}
