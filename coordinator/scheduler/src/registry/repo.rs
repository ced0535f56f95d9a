//! Versions as repositories of the Hugging Face hub: `models/NAME`, and `model-bases/NAME` for the
//! bases of its adapters. The revision is a version's number, an alias or a commit.

use fleetune_shared::JobId;
use fleetune_shared::registry::{ModelName, ModelRef, ModelVersion, VersionId};

use crate::repos::{Commit, RepoError, Revision, Source};
use crate::state::registry::Registry;

/// Repository of a registered model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelRepo {
    name: ModelName,
    is_base: bool,
}

impl ModelRepo {
    const OWNER: &str = "models";
    const OWNER_OF_BASES: &str = "model-bases";

    /// Parses the two parts of a repository's name; `None` if they can name no registered model.
    #[must_use]
    pub fn parse(owner: &str, name: &str) -> Option<Self> {
        let is_base = owner == Self::OWNER_OF_BASES;
        let name = name.parse().ok().filter(|_| is_base || owner == Self::OWNER)?;
        Some(Self { name, is_base })
    }

    /// Returns the version at a revision, with its files.
    ///
    /// # Errors
    /// If the model or the revision does not exist.
    pub fn find<'a>(
        &self,
        registry: &'a Registry,
        revision: &str,
    ) -> Result<(VersionId, &'a ModelVersion, Commit), RepoError> {
        let name = self.name.clone();
        let model = registry.model(&name).map_err(RepoError::NoRepo)?;
        if let Revision::Commit(sha) = Revision::from(revision) {
            let has_files = |it: &(u64, &ModelVersion)| !self.is_base || it.1.has_base();
            let mut commits =
                model.versions().rev().filter(has_files).map(|it| (it, self.commit(it.1)));
            let ((number, version), commit) =
                commits.find(|it| it.1.sha == sha).ok_or_else(|| {
                    RepoError::NoRevision(format!(
                        "no version of model `{name}` has the commit {sha}"
                    ))
                })?;
            return Ok((VersionId { name, number }, version, commit));
        }
        let choice = revision.parse().map_err(|why| RepoError::NoRevision(format!("{why}")))?;
        let found = registry.find(&ModelRef { name, choice: Some(choice) });
        let (id, version) = found.map_err(RepoError::NoRevision)?;
        if self.is_base {
            version.require_base(&id).map_err(RepoError::NoRevision)?;
        }
        Ok((id, version, self.commit(version)))
    }

    /// Returns the files of a version. The commit's `job` decides no access, and is 0 if no job made them.
    fn commit(&self, version: &ModelVersion) -> Commit {
        let (source, files) = match self.is_base {
            true => (Source::Base, version.weights.model_files.as_slice()),
            false => (Source::Result, version.weights.own_files()),
        };
        Commit::new(version.origin.job.unwrap_or(JobId(0)), source, files.to_vec())
    }
}
