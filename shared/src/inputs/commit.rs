//! Inputs whose names record what a name such as `ORG/NAME` stood for at the submission: a commit of
//! the hub, or a folder. They travel like [the record of a template](super::record), and their blob is
//! a file of the slot. No agent gets them.

use crate::{ArtifactFile, Input, InputRole, InputSlot, RewardModelName};

const FOLDER: &str = "commit-of/";
/// Last component for a name that was a path.
const LOCAL: &str = "local";

fn prefix(slot: &InputSlot, name: &str) -> String {
    format!("{FOLDER}{}/{}/", slot.key(), RewardModelName(name).folder())
}

impl Input {
    /// Returns the record that this file's slot has `name` from a `commit` of the hub, or else from
    /// a path. `None` if the commit is no file name.
    #[must_use]
    pub fn commit_record(&self, name: &str, commit: Option<&str>) -> Option<Self> {
        let name = (prefix(&self.slot(), name) + commit.unwrap_or(LOCAL)).try_into().ok()?;
        Some(Self { role: InputRole::Reward, file: ArtifactFile { name, ..self.file } })
    }

    /// Returns the `commit` of [`Self::commit_record`], if this is the record of a slot's `name`.
    #[must_use]
    pub fn recorded_commit(&self, slot: &InputSlot, name: &str) -> Option<Option<&str>> {
        let commit = self.file.name.as_str().strip_prefix(&prefix(slot, name))?;
        self.is_commit_record().then_some(Some(commit).filter(|it| *it != LOCAL))
    }

    /// Returns whether it comes from [`Self::commit_record`].
    #[must_use]
    pub fn is_commit_record(&self) -> bool {
        self.key_of_commit().is_some()
    }

    /// Returns the recipe key whose commit it records.
    pub(super) fn key_of_commit(&self) -> Option<&str> {
        let key = self.file.name.as_str().strip_prefix(FOLDER)?.split('/').next();
        key.filter(|_| matches!(self.role, InputRole::Reward | InputRole::Adapter))
    }
}
