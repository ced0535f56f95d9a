//! The tools of a training with their Python files, which later work on its result can use.

use serde::{Deserialize, Serialize};

use crate::recipe::settings::tools::HasTools;
use crate::recipe::validate::tools::ToolKeys;
use crate::{Input, InputSlot, Recipe};

/// Tools as a training had them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrainingTools {
    /// Keys of its recipe.
    pub keys: ToolKeys,
    /// Its limit of the tokens of a completion, if the recipe sets one.
    pub max_new_tokens: Option<usize>,
    /// Python files of the tools, with their modules and data files.
    pub files: Vec<Input>,
}

impl TrainingTools {
    /// Returns the tools of a recipe with their files among `inputs`; `None` if it has none.
    #[must_use]
    pub fn of(recipe: &Recipe, inputs: &[Input]) -> Option<Self> {
        let entries = recipe.tools()?.entries();
        let slots =
            Vec::from_iter(entries.map(|(_, it)| InputSlot::RewardFile(it.function.file.clone())));
        let files = inputs.iter().filter(|input| slots.iter().any(|slot| input.fills(slot)));
        let sampled = recipe.objective.online().map(|it| it.generation.max_completion_length);
        Some(Self {
            keys: ToolKeys::of(recipe.keys()),
            max_new_tokens: sampled.or(recipe.named_answer_limit()),
            files: files.cloned().collect(),
        })
    }
}

/// Tools that a registered version keeps. Only their owner and admins may learn or read them, unless they are
/// disclosed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionTools {
    /// Owner of the training.
    pub user: String,
    /// Whether every user may read them.
    pub is_disclosed: bool,
    /// The tools.
    pub code: TrainingTools,
}

impl VersionTools {
    /// Returns whether they are open to a reader who `owns` what belongs to some users.
    pub fn is_readable(&self, owns: impl Fn(&str) -> bool) -> bool {
        self.is_disclosed || owns(&self.user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ArtifactFile, BlobHash, ByteSize, InputRole};

    #[test]
    fn the_tools_of_a_training_have_no_file_of_its_rewards() {
        let input = |path: &str| {
            let name = Input::name_of_reward_file(path).try_into().unwrap();
            let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
            Input { role: InputRole::Reward, file }
        };
        let inputs = [input("judge.py"), input("db.py")];
        let of = |tools: &str| {
            let keys = "task: grpo\nmodel_name_or_path: m\ndataset_name: rows.jsonl\n\
                        rewards: [{python: 'judge.py:score'}]\nmax_completion_length: 72";
            TrainingTools::of(&Recipe::read(&format!("{keys}\ntools: {tools}")).unwrap(), &inputs)
        };
        let tools = of("['db.py:query']").unwrap();
        assert_eq!((&tools.files[..], tools.max_new_tokens), (&inputs[1..], Some(72)));
        assert_eq!(of("[]"), None);
    }
}
