//! Names of models and datasets as a stranger may see them. Cards store them, and searches by base
//! compare them.

use serde::{Deserialize, Serialize};

use crate::hub_name::{Kind, Name};
use crate::inputs::JobInputs;
use crate::{Input, InputSlot};

/// Model or dataset without a local path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Name for a recipe: `ORG/NAME@COMMIT`, or the last component of a path.
    pub name: String,
    /// Repository on the hub.
    pub repo: Option<String>,
}

impl Source {
    /// Describes a model by a name that is one of the hub if it has that form.
    #[must_use]
    pub fn model(name: &str) -> Self {
        Self::of_slot(&InputSlot::Model, name, &[])
    }

    /// Describes a path. One in the hub's cache stands for its repository and commit.
    #[must_use]
    pub fn path(path: &str) -> Self {
        let cached = || {
            let (repo, rest) = path.rsplit_once("/models--")?.1.split_once("/snapshots/")?;
            let repo = Name::parse(Kind::Model, &repo.replacen("--", "/", 1))?.repo.to_string();
            let (commit, file) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let name = format!("{repo}{}@{commit}", file.trim_end_matches('/'));
            Some(Self { name, repo: Some(repo) })
        };
        cached().unwrap_or_else(|| Self { name: last_part(path).into(), repo: None })
    }

    /// Describes a name in a recipe. If `inputs` have no record of it, its form decides.
    #[must_use]
    pub fn of_slot(slot: &InputSlot, name: &str, inputs: &[Input]) -> Self {
        if let Some((found, _)) = Name::parse_url(name) {
            return Self { name: name.into(), repo: Some(found.repo.to_string()) };
        }
        let is_model = matches!(slot, InputSlot::Model | InputSlot::Adapter);
        let (id, split) = name.split_at(name.rfind('#').unwrap_or(name.len()));
        let Some(Name { repo, .. }) = Name::parse(Kind::Model, id) else { return Self::path(name) };
        let unpinned = id.split('@').next().unwrap_or(id);
        let name = match JobInputs(inputs).commit(slot, name) {
            Some(Some(commit)) => format!("{unpinned}@{commit}{split}"),
            // `data/train.csv` is a file.
            None if is_model || !unpinned.contains('.') => name.into(),
            _ => return Self::path(name),
        };
        Self { name, repo: Some(repo.to_string()) }
    }

    /// Returns the name without its revision, and the revision.
    #[must_use]
    pub fn name_and_revision(&self) -> (&str, Option<&str>) {
        let parts = self.name.split_once('@').filter(|_| self.repo.is_some());
        parts.map_or((&self.name, None), |(name, revision)| (name, Some(revision)))
    }
}

/// Returns the name of a file or folder without the folders above it.
#[must_use]
pub fn last_part(path: &str) -> &str {
    let last = path.trim_end_matches('/').rsplit(['/', '\\']).next();
    last.filter(|it| !matches!(*it, "" | "." | ".." | "~")).unwrap_or("folder")
}
