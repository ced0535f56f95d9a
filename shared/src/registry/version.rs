//! A version as the log stores it. Every user of the fleet may read all of it but its `prompts` and `tools`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::files::ModelFileSet;
use super::reference::VersionId;
use super::scores::TestScores;
use crate::inputs::VersionTools;
use crate::main_score::MainScore;
use crate::model_names::Alias;
use crate::promotion::GateTest;
use crate::recipe::SweepGoal;
use crate::{ArtifactFile, ArtifactKind, JobId};

/// Weights with their description. After the registration, only `tests` changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelVersion {
    /// User who has registered the version; empty if unknown.
    pub author: String,
    /// Time of the registration, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The author's note; empty for none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// Place that the weights came from.
    pub origin: VersionOrigin,
    /// Public name of the model that the weights were trained from; empty if unknown.
    pub base_name: String,
    /// The weights.
    pub weights: ModelFileSet,
    /// Hashes of the prompts of its training, and then of the versions that it continues.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prompts: Vec<PrivatePrompts>,
    /// Tools of its training; `None` if it had none, or if their code was not stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tools: Option<VersionTools>,
    /// JSON of the model card; `None` if the weights had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub card: Option<ArtifactFile>,
    /// Validation scores of the training, by their names without `eval_`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub validation: BTreeMap<String, f64>,
    /// Score by which the training chose its weights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub main: Option<MainScore>,
    /// Direction in which that score improves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<SweepGoal>,
    /// Warnings of the check of the training's result, as the card has them. They quote no row.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Scores of evaluation jobs, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tests: Vec<TestScores>,
}

/// The `trained_prompts.hashes` of a job. It confirms guessed rows, so only that job's owner and admins may learn
/// its name or read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivatePrompts {
    /// Owner of the job.
    pub user: String,
    /// The file.
    pub file: ArtifactFile,
}

/// Place that the weights of a version came from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionOrigin {
    /// Public name, such as `job:7@best`, `ORG/NAME@COMMIT` or the last part of a path.
    pub name: String,
    /// Job that made the weights. It may have been removed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// Owner of that job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

impl ModelVersion {
    /// Iterates over all files that the version keeps stored.
    pub fn files(&self) -> impl Iterator<Item = &ArtifactFile> {
        self.files_for(|_| true)
    }

    /// Iterates over those that a reader may download who `owns` what belongs to some users.
    pub fn files_for(&self, owns: impl Fn(&str) -> bool) -> impl Iterator<Item = &ArtifactFile> {
        let tools = self.tools.as_ref().filter(|it| it.is_readable(&owns));
        let tools = tools.into_iter().flat_map(|it| &it.code.files).map(|it| &it.file);
        let prompts = self.prompts.iter().filter(move |it| owns(&it.user)).map(|it| &it.file);
        self.weights.files().chain(&self.card).chain(prompts).chain(tools)
    }

    /// Returns an error unless the version `id` is an adapter. Only an adapter keeps its base.
    ///
    /// # Errors
    /// A message for users.
    pub fn require_base(&self, id: &VersionId) -> Result<(), String> {
        self.has_base()
            .then_some(())
            .ok_or_else(|| format!("{id} is a whole model, and keeps no base"))
    }

    /// Returns whether the version is an adapter, which keeps the files of its base.
    #[must_use]
    pub fn has_base(&self) -> bool {
        self.weights.kind() == ArtifactKind::Adapter
    }

    /// Returns whether the version keeps, and so shows to all, the test scores of `user`'s jobs.
    /// `owner` has the model's name.
    #[must_use]
    pub fn keeps_tests_of(&self, user: &str, owner: &str) -> bool {
        user == owner || user == self.author || self.origin.user.as_deref() == Some(user)
    }
}

/// A version with its name and number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VersionDetails {
    /// Name and number.
    pub id: VersionId,
    /// The version.
    pub version: ModelVersion,
}

/// One change in the history of an alias.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AliasMove {
    /// The alias.
    pub alias: Alias,
    /// Number of its version before; `None` if the alias was new.
    pub from: Option<u64>,
    /// Number of its version after; `None` if the alias was removed.
    pub to: Option<u64>,
    /// User who made the change; empty if unknown.
    pub user: String,
    /// Time of the change, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Evidence of a move through a gate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tests: Vec<GateTest>,
}
