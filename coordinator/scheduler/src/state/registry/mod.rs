//! Registered models in the replicated state.
//!
//! A version lists its own files, so it depends on no job. [`State::files_needed`] includes them, and
//! with that retention, copies between members and backups keep them.

pub mod change;
pub mod model;

use fleetune_shared::registry::{
    GateDecision, ModelName, ModelRef, ModelVersion, Promotion, VersionChoice, VersionId,
    WeightsKey,
};
use fleetune_shared::{ArtifactFile, BlobHash};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::{Deserialize, Serialize};

use super::State;
use model::RegisteredModel;

/// All registered models. A clone is cheap.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Registry {
    /// A model whose versions were all removed stays, with its owner and its last number.
    models: OrdMap<ModelName, RegisteredModel>,
    /// Highest number that a lost history may have given a version, under any name. A snapshot has it
    /// in its timeline.
    #[serde(skip)]
    pub(in crate::state) numbers_lost: u64,
}

impl Registry {
    /// Returns the registry of a fleet.
    #[must_use]
    pub fn of(state: &State) -> &Self {
        &state.registry
    }

    /// Returns whether no model was ever registered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.models.is_empty()
    }

    /// Returns the highest number that any version has had, or may have had.
    pub(in crate::state) fn last_number(&self) -> u64 {
        self.models.values().map(|model| model.last_number).fold(self.numbers_lost, u64::max)
    }

    /// Iterates over the models that have versions, by name.
    pub fn models(&self) -> impl Iterator<Item = (&ModelName, &RegisteredModel)> {
        self.models.iter().filter(|(_, model)| !model.is_empty())
    }

    /// Iterates over the models that have changed since the registry was `earlier`, also the removed ones.
    /// It skips what the two share, so it is quick if this one was made from `earlier`.
    pub fn changed_since<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = (&'a ModelName, &'a RegisteredModel)> {
        earlier.models.diff(&self.models).filter_map(|difference| match difference {
            DiffItem::Add(name, model) | DiffItem::Update { new: (name, model), .. } => {
                Some((name, model))
            }
            DiffItem::Remove(..) => None,
        })
    }

    /// Returns whether a version was removed since the registry was `earlier`.
    #[must_use]
    pub fn lacks_a_version_of(&self, earlier: &Self) -> bool {
        self.changed_since(earlier).any(|(name, model)| {
            let mut versions =
                earlier.models.get(name).into_iter().flat_map(RegisteredModel::versions);
            versions.any(|(number, _)| model.version(number).is_none())
        })
    }

    /// Returns a model that has versions.
    ///
    /// # Errors
    /// A message for users if there is none.
    pub fn model(&self, name: &ModelName) -> Result<&RegisteredModel, String> {
        self.models.get(name).filter(|model| !model.is_empty()).ok_or_else(|| {
            format!("no model is registered as `{name}`; `fleetune model list` lists the models")
        })
    }

    /// Returns a model, also if all its versions were removed.
    #[must_use]
    pub fn named(&self, name: &ModelName) -> Option<&RegisteredModel> {
        self.models.get(name)
    }

    /// Returns the version that a reference means now.
    ///
    /// # Errors
    /// A message for users if there is none.
    pub fn find(&self, reference: &ModelRef) -> Result<(VersionId, &ModelVersion), String> {
        let (name, model) = (&reference.name, self.model(&reference.name)?);
        let missing = |what: String| {
            format!("{what}; `fleetune model show {name}` lists its versions and aliases")
        };
        let number = match reference.choice.as_ref().unwrap_or(&VersionChoice::Newest) {
            VersionChoice::Newest => model.newest_number(),
            VersionChoice::Number(number) => *number,
            VersionChoice::Alias(alias) => *(model.aliases.get(alias))
                .ok_or_else(|| missing(format!("model `{name}` has no alias `{alias}`")))?,
        };
        match model.version(number) {
            Some(version) => Ok((VersionId { name: name.clone(), number }, version)),
            None if number <= self.numbers_lost => Err(missing(format!(
                "model `{name}` has no version {number}; it was removed, or a restore or recovery \
                 has skipped its number"
            ))),
            None if number <= model.last_number => {
                Err(missing(format!("version {number} of model `{name}` was removed")))
            }
            None => Err(missing(format!("model `{name}` has no version {number}"))),
        }
    }

    /// Returns the outcome that a decision about the version `to` of a model would have now.
    #[must_use]
    pub fn promotion(&self, name: &ModelName, to: u64, decision: GateDecision) -> Promotion {
        let current = self.models.get(name).and_then(|it| it.aliases.get(&decision.alias)).copied();
        Promotion::of(decision, to, current)
    }

    /// Iterates over all versions, by name and number.
    pub fn versions(&self) -> impl Iterator<Item = (&ModelName, u64, &ModelVersion)> {
        let models = self.models.iter();
        models
            .flat_map(|(name, model)| model.versions().map(move |(number, it)| (name, number, it)))
    }

    /// Iterates over the files of all versions. A shared file occurs once for each use.
    pub fn files(&self) -> impl Iterator<Item = &ArtifactFile> {
        self.versions().flat_map(|(.., version)| version.files())
    }

    /// Returns the most original version whose adapter or whole model has all these `blobs`; `None`
    /// for no blobs.
    #[must_use]
    pub fn with_files(&self, blobs: &[BlobHash]) -> Option<(VersionId, &ModelVersion)> {
        let has_all = |version: &ModelVersion| {
            let own = version.weights.own_files();
            !blobs.is_empty() && blobs.iter().all(|blob| own.iter().any(|it| it.blob == *blob))
        };
        let found = self.versions().filter(|(.., version)| has_all(version));
        let (name, number, version) = found.min_by_key(|(.., version)| originality(version))?;
        Some((VersionId { name: name.clone(), number }, version))
    }

    /// Returns the most original version with exactly these weights.
    pub(crate) fn with_weights(&self, key: &WeightsKey) -> Option<&ModelVersion> {
        let versions = self.versions().map(|(.., version)| version);
        versions.filter(|it| it.weights.has_key(key)).min_by_key(|it| originality(it))
    }
}

/// Returns a key that is least for the version that knows best how equal weights were made: the oldest
/// from a job, or else the oldest upload, whose card is only its author's claim.
fn originality(version: &ModelVersion) -> (bool, u64) {
    (version.origin.job.is_none(), version.created_ms)
}
