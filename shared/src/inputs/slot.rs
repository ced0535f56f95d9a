//! The parser of the names of inputs.

use super::record::Record;
use crate::{Input, InputRole, InputSlot, RewardModelName};

impl Input {
    /// Returns its slot. That of a reward model has the model's folder instead of its name, so
    /// compare with a recipe's slot by [`Self::fills`].
    #[must_use]
    pub fn slot(&self) -> InputSlot {
        let name = self.file.name.as_str();
        match self.role {
            InputRole::Data => InputSlot::of_data(name),
            _ if name == InputSlot::TEMPLATE_FILE || self.is_template_record() => {
                InputSlot::Template
            }
            InputRole::Model => InputSlot::Model,
            InputRole::Adapter => InputSlot::Adapter,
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
            (own, _) => (own.kind(), own.set()) == (slot.kind(), slot.set()),
        }
    }

    /// Returns whether it only records the name of a recipe's template. No trainer reads it.
    #[must_use]
    pub fn is_template_record(&self) -> bool {
        Record::of(self).is_some()
    }
}
