//! One registered model: its owner, versions and aliases.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use fleetune_shared::RequestId;
use fleetune_shared::registry::{Alias, AliasMove, GateTest, ModelFileSet, ModelVersion};
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};

use crate::state::clone_on_write::CloneOnWrite;

/// Number of a model's latest changes of aliases that are kept. Members apply this limit to entries of
/// the log, so another value needs a new protocol number.
pub const ALIAS_MOVES_MAX: usize = 500;

/// Versions in one entry of a recovery.
const PART_VERSIONS: usize = 20;

/// Model with all that the log knows of it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisteredModel {
    /// User who has registered its first version, or whom an admin has given it; empty if unknown.
    pub owner: String,
    /// Number of the version of each alias.
    pub aliases: BTreeMap<Alias, u64>,
    /// Latest changes of aliases, oldest first.
    pub(super) history: Vector<AliasMove>,
    pub(super) versions: OrdMap<u64, CloneOnWrite<StoredVersion>>,
    /// Highest number that a version has had.
    pub(super) last_number: u64,
    /// Number of changes so far, by which a recovery tells the later of two copies.
    pub(super) changes: u64,
}

/// Version with the request that has registered it, so that a retry gets the same number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StoredVersion {
    pub(super) request: RequestId,
    pub(super) version: ModelVersion,
}

impl RegisteredModel {
    /// Returns whether the model has no version.
    pub(super) fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// Splits the model into copies with a few of its versions each, which fit an entry of the log.
    #[must_use]
    pub fn parts(&self) -> Vec<Self> {
        let versions = Vec::from_iter(self.versions.clone());
        let part = |some: &[(u64, CloneOnWrite<StoredVersion>)]| Self {
            versions: some.iter().cloned().collect(),
            ..self.clone()
        };
        if versions.is_empty() {
            return vec![self.clone()];
        }
        versions.chunks(PART_VERSIONS).map(part).collect()
    }

    /// Takes a `part` of a recovered copy, unless this copy is later.
    pub(super) fn recover(&mut self, part: Self) {
        let last_number = self.last_number.max(part.last_number);
        match self.changes.cmp(&part.changes) {
            Ordering::Less => *self = part,
            Ordering::Equal => self.versions.extend(part.versions),
            Ordering::Greater => {}
        }
        self.last_number = last_number;
    }

    /// Iterates over the versions with their numbers, oldest first.
    pub fn versions(&self) -> impl DoubleEndedIterator<Item = (u64, &ModelVersion)> {
        self.versions.iter().map(|(number, stored)| (*number, &stored.version))
    }

    /// Returns the number of versions.
    #[must_use]
    pub fn count(&self) -> usize {
        self.versions.len()
    }

    /// Returns a version.
    #[must_use]
    pub fn version(&self, number: u64) -> Option<&ModelVersion> {
        self.versions.get(&number).map(|stored| &stored.version)
    }

    /// Returns the highest number of a version; 0 if there is none.
    pub(crate) fn newest_number(&self) -> u64 {
        self.versions.get_max().map_or(0, |(number, _)| *number)
    }

    /// Returns the number of the version that a request has registered.
    #[must_use]
    pub fn registered_by(&self, request: &RequestId) -> Option<u64> {
        self.versions.iter().find(|(_, it)| it.request == *request).map(|(number, _)| *number)
    }

    /// Returns the highest number below `before` of a version with exactly these files and this storage.
    #[must_use]
    pub fn equal_version(&self, weights: &ModelFileSet, before: u64) -> Option<u64> {
        let mut earlier = self.versions().rev().filter(|(number, _)| *number < before);
        earlier.find(|(_, it)| it.weights == *weights).map(|(number, _)| number)
    }

    /// Returns the aliases that stand for a version.
    #[must_use]
    pub fn aliases_of(&self, number: u64) -> Vec<Alias> {
        self.aliases.iter().filter(|it| *it.1 == number).map(|(alias, _)| alias.clone()).collect()
    }

    /// Iterates over the latest changes of aliases, oldest first.
    pub fn history(&self) -> impl DoubleEndedIterator<Item = &AliasMove> {
        self.history.iter()
    }

    /// Gives an alias the version `to`, or removes the alias. Only a real change enters the history,
    /// with the `tests` that support it.
    pub(super) fn move_alias(
        &mut self,
        (alias, to): (Alias, Option<u64>),
        tests: Vec<GateTest>,
        user: &str,
        at_ms: u64,
    ) {
        let from = match to {
            Some(number) => self.aliases.insert(alias.clone(), number),
            None => self.aliases.remove(&alias),
        };
        if from != to {
            self.history.push_back(AliasMove { alias, from, to, user: user.into(), at_ms, tests });
        }
        if self.history.len() > ALIAS_MOVES_MAX {
            self.history.pop_front();
        }
    }
}
