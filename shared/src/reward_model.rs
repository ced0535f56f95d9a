//! Reward models as inputs of jobs.
//!
//! The files of a reward model lie in a folder that follows from its name in the recipe. They are
//! therefore found again if `rewards` is reordered, and are missing if it names another model.

use serde_json::Value;

use crate::{ArtifactFile, FileName, Input, InputRole};

/// Reward model by the text under `model` in a recipe's `rewards`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RewardModelName<'a>(pub &'a str);

impl<'a> RewardModelName<'a> {
    /// Files of a reward model that a trainer reads.
    pub const FILES: [&'static str; 2] = ["adapter_config.json", "adapter_model.safetensors"];

    /// Iterates over the reward models of a list of `rewards`, in its order.
    pub fn all_in(rewards: &'a [Value]) -> impl Iterator<Item = Self> {
        rewards.iter().filter_map(|entry| entry["model"].as_str()).map(Self)
    }

    /// Returns its folder among a job's inputs: the first 16 hex digits of the name's BLAKE3 hash.
    #[must_use]
    pub fn folder(self) -> String {
        blake3::hash(self.0.as_bytes()).to_hex()[..16].to_owned()
    }

    /// Returns the name that one of [`Self::FILES`] has among a job's inputs.
    #[must_use]
    pub fn input_name(self, file: &str) -> String {
        format!("{}/{file}", self.folder())
    }

    /// Returns a file of an adapter as an input; `None` if a trainer does not read it.
    #[must_use]
    pub fn input(self, file: &ArtifactFile) -> Option<Input> {
        let name = Self::FILES.into_iter().find(|name| *name == file.name.as_str())?;
        let name = FileName::try_from(self.input_name(name)).ok()?;
        Some(Input { role: InputRole::Reward, file: ArtifactFile { name, ..file.clone() } })
    }

    /// Returns whether `inputs` has all its files.
    #[must_use]
    pub fn is_among(self, inputs: &[Input]) -> bool {
        Self::FILES.map(|file| self.input_name(file)).iter().all(|name| {
            inputs.iter().any(|it| it.role == InputRole::Reward && it.file.name.as_str() == name)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{BlobHash, ByteSize};

    #[test]
    fn files_are_found_only_under_the_name_of_their_model() {
        let rewards =
            [json!({"model": "../a"}), json!("json"), json!({"model": "job:3", "weight": 2})];
        let [first, second] = RewardModelName::all_in(&rewards).collect::<Vec<_>>()[..] else {
            panic!("two reward models");
        };
        assert_eq!([first.0, second.0], ["../a", "job:3"]);
        let input = |name: &str| {
            let name = name.to_owned().try_into().unwrap();
            first.input(&ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) })
        };
        assert_eq!(input("README.md"), None);
        let inputs = RewardModelName::FILES.map(|name| input(name).unwrap());
        assert!(first.is_among(&inputs));
        assert!(!first.is_among(&inputs[..1]));
        assert!(!second.is_among(&inputs));
    }
}
