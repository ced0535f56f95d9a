//! Artifacts: sets of blobs, such as a checkpoint, an adapter, a model or the inputs of a job.

use std::fmt;

use fleetune_spec::result_files::{TRAINING_ANSWERS_FILE, VALIDATION_ROWS_FILE};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::score_marks::ScoreMarks;
use crate::trained_rows::TrainedRows;
use crate::{BlobHash, ByteSize, JobId, Recipe, loop_commands};

/// File name inside an artifact: one to four components joined by `/`. It cannot point outside the
/// folder it is written to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct FileName(String);

/// Error for text that is not a file name.
#[derive(Debug, Error, PartialEq, Eq)]
#[error(
    "`{0}` is not a file name, expected plain components without `..`, NUL, `\\` or a leading `/`"
)]
pub struct FileNameError(String);

impl FileName {
    /// Returns the name of a part of generated rows. The names sort as the rows do.
    #[must_use]
    pub fn of_rows(part: u64) -> Self {
        Self(format!("rows-{part:05}.jsonl"))
    }

    /// Returns whether its last component comes from [`Self::of_rows`].
    #[must_use]
    pub fn is_rows(&self) -> bool {
        self.part_of_rows().is_some()
    }

    /// Returns the part for which [`Self::of_rows`] gives its last component.
    pub(crate) fn part_of_rows(&self) -> Option<u64> {
        let part = self.0.rsplit('/').next()?.strip_prefix("rows-")?.strip_suffix(".jsonl")?;
        part.parse().ok().filter(|_| part.len() == 5 && !part.starts_with('+'))
    }

    /// Returns the number in a name from [`loop_commands::state_file`].
    #[must_use]
    pub fn sequence(&self) -> Option<u64> {
        loop_commands::sequence_of_file(&self.0)
    }

    /// Returns whether only the loop that wrote the file reads it, such as a snapshot.
    #[must_use]
    pub fn is_session_state(&self) -> bool {
        self.0.starts_with(loop_commands::FILE_PREFIX)
    }

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for FileName {
    type Error = FileNameError;
    fn try_from(text: String) -> Result<Self, FileNameError> {
        let plain = |part: &str| {
            !part.is_empty()
                && part != "."
                && part != ".."
                && part.len() <= 255
                && !part.chars().any(|c| c.is_control() || c == '\\')
        };
        if (1..=4).contains(&text.split('/').count()) && text.split('/').all(plain) {
            Ok(Self(text))
        } else {
            Err(FileNameError(text.chars().take(80).flat_map(char::escape_default).collect()))
        }
    }
}

impl From<FileName> for String {
    fn from(name: FileName) -> Self {
        name.0
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One file of an artifact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArtifactFile {
    /// Path relative to the artifact's folder.
    #[schemars(with = "serde_json::Value")]
    pub name: FileName,
    /// BLAKE3 hash of the contents.
    #[schemars(with = "serde_json::Value")]
    pub blob: BlobHash,
    /// Size of the file.
    #[schemars(with = "u64")]
    pub bytes: ByteSize,
}

/// Kind of an artifact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ArtifactKind {
    /// Complete training state. A job resumed from it gives the same result, bit for bit.
    Checkpoint,
    /// Trained adapter in PEFT's on-disk format.
    Adapter,
    /// Whole model: merged, or fully fine-tuned.
    Model,
    /// Measured values of an evaluation, or the rows of `task: generate`.
    Report,
}

impl ArtifactKind {
    /// Returns the kind of a recipe's result.
    #[must_use]
    pub fn made_by(recipe: &Recipe) -> Self {
        match recipe.method.makes_adapter() {
            _ if recipe.kind().makes_rows() => Self::Report,
            true => Self::Adapter,
            false => Self::Model,
        }
    }
}

/// Origin of an artifact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lineage {
    /// Job that produced the artifact.
    pub job: JobId,
    /// BLAKE3 hash of the canonical recipe; for merges, of the text `merge`.
    #[schemars(with = "serde_json::Value")]
    pub recipe: BlobHash,
    /// Hashes of the base model's files, sorted.
    #[schemars(with = "serde_json::Value")]
    pub base: Vec<BlobHash>,
    /// Hashes of the data set's files, sorted.
    #[schemars(with = "serde_json::Value")]
    pub data: Vec<BlobHash>,
    /// Jobs whose artifacts were used as input.
    pub parents: Vec<JobId>,
    /// Lineages of those parents that were removed, only if there are any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "serde_json::Value")]
    pub removed_parents: Vec<Self>,
}

/// A set of verified blobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Artifact {
    /// `adapter`, `model`, `checkpoint` or `report`. A `report` has the scores of an evaluation or
    /// the rows of a `generate` job.
    #[schemars(with = "serde_json::Value")]
    pub kind: ArtifactKind,
    /// Optimizer step of its weights.
    pub step: u64,
    /// Files, sorted by name.
    pub files: Vec<ArtifactFile>,
}

impl Artifact {
    /// File with the answers of an evaluation job.
    pub const ANSWERS: &str = "answers.jsonl";
    /// File with the answers of trained weights to the tasks of their run.
    pub const EVAL_ANSWERS: &str = "eval_answers.jsonl";
    /// File with the answers of the base, beside either.
    pub const BASE_ANSWERS: &str = "base_answers.jsonl";
    /// File with the metrics of the base in an evaluation job.
    pub const BASE_RESULTS: &str = "base_results.json";
    /// File with the corrections that have changed its scores.
    pub(crate) const SCORE_RULES: &str = "score_rules.json";

    /// Returns the number of the last command in a loop's checkpoint; 0 for any other artifact.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.files.iter().find_map(|file| file.name.sequence()).unwrap_or(0)
    }

    /// Returns the file of this name.
    #[must_use]
    pub fn file(&self, name: &str) -> Option<&ArtifactFile> {
        self.files.iter().find(|file| file.name.as_str() == name)
    }

    /// Returns the file with the answers of an evaluation or of trained weights.
    #[must_use]
    pub fn answers(&self) -> Option<&ArtifactFile> {
        self.file(Self::EVAL_ANSWERS).or_else(|| self.file(Self::ANSWERS))
    }

    /// Iterates over the files that a later job gets. Kept answers are not among them, since they
    /// quote rows that the readers of that job may have no right to see. Nor are the records that
    /// describe the scores of this job.
    pub fn files_for_jobs(&self) -> impl Iterator<Item = &ArtifactFile> {
        let own = [
            Self::EVAL_ANSWERS,
            Self::BASE_ANSWERS,
            TRAINING_ANSWERS_FILE,
            VALIDATION_ROWS_FILE,
            ScoreMarks::FILE,
            Self::SCORE_RULES,
            TrainedRows::FILE,
        ];
        self.files.iter().filter(move |file| !own.contains(&file.name.as_str()))
    }

    /// Returns the total size of all files.
    #[must_use]
    pub fn bytes(&self) -> ByteSize {
        ByteSize(self.files.iter().map(|f| f.bytes.0).sum())
    }

    /// Returns the role of this result's files among the inputs of another job.
    #[must_use]
    pub fn input_role(&self) -> InputRole {
        if self.kind == ArtifactKind::Adapter { InputRole::Adapter } else { InputRole::Model }
    }

    /// Returns the model with this result as inputs of another job. `made_from` are the inputs of the
    /// job that produced it, which an adapter needs for its base model.
    #[must_use]
    pub fn as_inputs(self, made_from: &[Input]) -> Vec<Input> {
        let is_adapter = self.kind == ArtifactKind::Adapter;
        let role = self.input_role();
        let base = made_from.iter().filter(|it| is_adapter && it.role == InputRole::Model).cloned();
        base.chain(self.files_for_jobs().map(|file| Input { role, file: file.clone() })).collect()
    }
}

/// Role of an input file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InputRole {
    /// File of the base model's folder, or its GGUF file.
    Model,
    /// Data file.
    Data,
    /// File of the PEFT folder to start from or to merge.
    Adapter,
    /// File of a reward model, named as [`crate::RewardModelName`] says.
    Reward,
}

/// Input file of a job. Its blob is uploaded before the job is submitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Input {
    /// Role of the file.
    pub role: InputRole,
    /// Name, hash and size.
    #[serde(flatten)]
    pub file: ArtifactFile,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_never_leaves_its_folder() {
        for good in ["a", "model.safetensors", "step-10/adapter_config.json"] {
            assert!(FileName::try_from(good.to_owned()).is_ok(), "{good}");
        }
        for bad in ["", "/etc/passwd", "..", "a/../b", "a//b", "a\0b", "a\\b", "./a", "a/b/c/d/e"] {
            assert!(FileName::try_from(bad.to_owned()).is_err(), "{bad}");
        }
        assert!(FileName::try_from("x".repeat(4096)).is_err());
    }
}
