//! Reward models as inputs of jobs.
//!
//! The files of a reward model lie in a folder that follows from its name in the recipe. They are
//! therefore found again if `rewards` is reordered, and are missing if it names another model.

use fleetune_spec::recipe::settings::encoder_score::EncoderScore;
use fleetune_spec::recipe::settings::scorer::{HasScorers, encoder_names};
use serde_json::Value;

use crate::{ArtifactFile, FileName, Input, InputRole, Recipe};

/// Reward model by the text under `model` in a recipe's `rewards`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RewardModelName<'a>(pub &'a str);

impl<'a> RewardModelName<'a> {
    /// Files of an adapter that a trainer reads.
    pub const FILES: [&'static str; 2] = ["adapter_config.json", "adapter_model.safetensors"];

    /// Subfolder with the files of a text encoder.
    pub(crate) const ENCODER: &'static str = "encoder";

    /// Iterates over the reward models of a list of `rewards`, in its order.
    pub fn all_in(rewards: &'a [Value]) -> impl Iterator<Item = Self> {
        let others = rewards.iter().filter(|entry| EncoderScore::name_in(entry).is_none());
        others.filter_map(|entry| entry["model"].as_str()).map(Self)
    }

    /// Returns its folder among a job's inputs: the first 16 hex digits of the name's BLAKE3 hash.
    #[must_use]
    pub fn folder(self) -> String {
        blake3::hash(self.0.as_bytes()).to_hex()[..16].to_owned()
    }

    /// Returns the name that one of its files has among a job's inputs.
    #[must_use]
    pub fn input_name(self, file: &str) -> String {
        format!("{}/{file}", self.folder())
    }

    /// Returns a file of an adapter as an input; `None` if a trainer does not read it.
    #[must_use]
    pub fn input(self, file: &ArtifactFile) -> Option<Input> {
        self.renamed(file).filter(|_| Self::FILES.contains(&file.name.as_str()))
    }

    fn renamed(self, file: &ArtifactFile) -> Option<Input> {
        let name = FileName::try_from(self.input_name(file.name.as_str())).ok()?;
        Some(Input { role: InputRole::Reward, file: ArtifactFile { name, ..file.clone() } })
    }

    /// Returns the files of a result as inputs: two of an adapter, or those of a whole model.
    #[must_use]
    pub fn inputs(self, files: &[&ArtifactFile]) -> Vec<Input> {
        let is_adapter = files.iter().any(|file| file.name.as_str() == Self::FILES[0]);
        let input = if is_adapter { Self::input } else { Self::renamed };
        files.iter().filter_map(|file| input(self, file)).collect()
    }

    /// Returns whether `inputs` has it as an adapter.
    #[must_use]
    pub fn is_among(self, inputs: &[Input]) -> bool {
        Self::FILES.iter().all(|file| self.has(inputs, file))
    }

    /// Returns whether `inputs` has it in the form that `recipe` expects.
    #[must_use]
    pub fn is_ready(self, recipe: &Recipe, inputs: &[Input]) -> bool {
        if encoder_names(recipe.all_scorers()).contains(self.0) {
            return self.has(inputs, &format!("{}/config.json", Self::ENCODER));
        }
        match recipe.objective.online().and_then(|it| it.whole_reward_models.get(self.0)) {
            Some(_) => self.has(inputs, "config.json") && !self.is_among(inputs),
            None => self.is_among(inputs),
        }
    }

    fn has(self, inputs: &[Input], file: &str) -> bool {
        let name = self.input_name(file);
        inputs.iter().any(|it| it.role == InputRole::Reward && it.file.name.as_str() == name)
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
