//! The parser of the names of inputs.

use fleetune_spec::python_part::PythonPart;

use super::record::Record;
use crate::{Input, InputRole, InputSlot, RewardModelName};

/// Start of the names of the files of `python` rewards.
const REWARD_FILES: &str = "python/";

/// Returns the name of the input with a part of the Python file that a recipe calls `path`.
#[must_use]
pub fn name_of_python_part(path: &str, part: &PythonPart) -> String {
    parts_prefix(path) + &part.name()
}

fn parts_prefix(path: &str) -> String {
    format!("{REWARD_FILES}{}/", RewardModelName(path).folder())
}

/// Returns the place of an input in the working folder of a Python file, if it has one.
pub(super) fn python_part(input: &Input) -> Option<PythonPart> {
    let (_, name) = input.file.name.as_str().strip_prefix(REWARD_FILES)?.split_once('/')?;
    if input.role == InputRole::Reward { PythonPart::parse(name) } else { None }
}

/// Returns the parts of the Python file that a recipe calls `path`, each with its input.
#[must_use]
pub fn python_parts<'a>(inputs: &'a [Input], path: &str) -> Vec<(PythonPart, &'a Input)> {
    let prefix = parts_prefix(path);
    let own = inputs.iter().filter(|it| it.file.name.as_str().starts_with(&prefix));
    own.filter_map(|input| Some((python_part(input)?, input))).collect()
}

impl Input {
    /// Returns the name of the input with the Python file that a recipe's `rewards` call `path`.
    #[must_use]
    pub fn name_of_reward_file(path: &str) -> String {
        format!("{REWARD_FILES}{}.py", RewardModelName(path).folder())
    }

    /// Returns its slot. That of a reward's model or file has a hash instead of the name, so
    /// compare with a recipe's slot by [`Self::fills`].
    #[must_use]
    pub fn slot(&self) -> InputSlot {
        let name = self.file.name.as_str();
        match self.role {
            InputRole::Data => InputSlot::of_data(name),
            _ if name == InputSlot::TEMPLATE_FILE || Record::of(self).is_some() => {
                InputSlot::Template
            }
            InputRole::Model => InputSlot::Model,
            InputRole::Adapter => InputSlot::Adapter,
            InputRole::Reward if name.starts_with(REWARD_FILES) => {
                InputSlot::RewardFile(name.into())
            }
            InputRole::Reward => {
                InputSlot::RewardModel(name.split_once('/').unwrap_or_default().0.into())
            }
        }
    }

    /// Returns whether it is a file of a recipe's slot.
    #[must_use]
    pub fn fills(&self, slot: &InputSlot) -> bool {
        match (self.slot(), slot) {
            (InputSlot::RewardModel(folder), InputSlot::RewardModel(name)) => {
                folder == RewardModelName(name).folder()
            }
            (InputSlot::RewardFile(name), InputSlot::RewardFile(path)) => {
                name == Self::name_of_reward_file(path) || name.starts_with(&parts_prefix(path))
            }
            (InputSlot::RewardFile(_), _) | (_, InputSlot::RewardFile(_)) => false,
            (own, _) => (own.kind(), own.set()) == (slot.kind(), slot.set()),
        }
    }
}
