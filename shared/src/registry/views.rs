//! Views of registered models, for the command line and the page.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::scores::TestScores;
use super::version::{AliasMove, ModelVersion, VersionOrigin};
use crate::main_score::MainScore;
use crate::model_names::{Alias, ModelName};
use crate::recipe::SweepGoal;
use crate::{ArtifactKind, ByteSize, JobId};

/// A model as lists have it. Its size does not grow with the versions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelLine {
    /// Name.
    pub name: ModelName,
    /// Owner of the name; empty if unknown.
    pub owner: String,
    /// Number of its versions.
    pub versions: u64,
    /// Number of the newest version.
    pub latest: u64,
    /// Whether the newest version is an adapter or a whole model.
    pub kind: ArtifactKind,
    /// Base of the newest version; empty if unknown.
    pub base_name: String,
    /// Number of the version of each alias.
    pub aliases: BTreeMap<Alias, u64>,
    /// Time of the last registration or move of an alias, in milliseconds since the Unix epoch.
    pub updated_ms: u64,
}

/// A model with its versions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelView {
    /// Name.
    pub name: ModelName,
    /// Owner of the name; empty if unknown.
    pub owner: String,
    /// Whether the caller may add and remove versions, and move aliases.
    pub can_change: bool,
    /// Number of the version of each alias.
    pub aliases: BTreeMap<Alias, u64>,
    /// Versions, newest first.
    pub versions: Vec<VersionLine>,
    /// Latest changes of aliases, newest first.
    pub history: Vec<AliasMove>,
}

/// A version without its lists of files.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VersionLine {
    /// Number, from 1.
    pub number: u64,
    /// Aliases that stand for the version now.
    pub aliases: Vec<Alias>,
    /// See [`ModelVersion::author`].
    pub author: String,
    /// See [`ModelVersion::created_ms`].
    pub created_ms: u64,
    /// See [`ModelVersion::note`].
    pub note: String,
    /// See [`ModelVersion::origin`].
    pub origin: VersionOrigin,
    /// See [`ModelVersion::base_name`].
    pub base_name: String,
    /// Whether the version is an adapter or a whole model.
    pub kind: ArtifactKind,
    /// Size of the adapter or of the whole model.
    pub bytes: ByteSize,
    /// See [`ModelVersion::validation`].
    pub validation: BTreeMap<String, f64>,
    /// See [`ModelVersion::main`].
    pub main: Option<MainScore>,
    /// See [`ModelVersion::goal`].
    pub goal: Option<SweepGoal>,
    /// See [`ModelVersion::warnings`].
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Scores that the version keeps, and those of other evaluations that the caller may read; oldest first.
    pub tests: Vec<TestScores>,
    /// Evaluations among `tests` that the version does not keep. Their scores go with their jobs.
    pub tests_not_kept: Vec<JobId>,
}

impl VersionLine {
    /// Describes a version with the scores that it keeps.
    #[must_use]
    pub fn new(number: u64, version: &ModelVersion, aliases: Vec<Alias>) -> Self {
        Self {
            number,
            aliases,
            author: version.author.clone(),
            created_ms: version.created_ms,
            note: version.note.clone(),
            origin: version.origin.clone(),
            base_name: version.base_name.clone(),
            kind: version.weights.kind(),
            bytes: version.weights.bytes(),
            validation: version.validation.clone(),
            main: version.main.clone(),
            goal: version.goal,
            warnings: version.warnings.clone(),
            tests: version.tests.clone(),
            tests_not_kept: Vec::new(),
        }
    }
}
