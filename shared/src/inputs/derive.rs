//! The inputs that a changed recipe takes from an earlier job.

use fleetune_spec::recipe::RecipeKeys;
use fleetune_spec::recipe::settings::user_code::{HasUserCode, named_files};

use super::commit;
use super::record::Record;
use super::template::as_uploaded;
use crate::recipe::keys::{Key, SlotKind};
use crate::{Input, InputSlot, Recipe, RewardModelName};

/// Inputs of a changed recipe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Derived {
    /// Files of the earlier job, for [`stored_form`](super::stored_form).
    pub kept: Vec<Input>,
    /// Slots whose files must be uploaded. The data sets are all missing, or none is.
    pub missing: Vec<InputSlot>,
}

/// Divides the slots of `new` into those that an earlier job's `inputs` fill, and the others. Both
/// recipes are as written.
///
/// A key that `is_named_anew` counts as changed even with the same value, since its file may have
/// changed. A reward model is kept as long as its name is, and a Python file as long as its name and
/// its `files` are.
#[must_use]
pub fn derive(
    earlier: &RecipeKeys,
    inputs: &[Input],
    new: &Recipe,
    is_named_anew: impl Fn(&str) -> bool,
) -> Derived {
    let names_files = |key: &Key| !key.slots().is_empty();
    let before = earlier.values_of(names_files);
    let after = new.keys().values_of(names_files);
    let is_changed = |name: &str| before.get(name) != after.get(name) || is_named_anew(name);
    let keys = before.keys().chain(after.keys()).filter(|name| is_changed(name));
    let mut changed: Vec<SlotKind> =
        keys.filter_map(|name| Key::named(name)).flat_map(Key::slots).copied().collect();
    // Only a new upload of the model has its own template.
    let has_displaced = inputs.iter().filter_map(Record::of).any(|record| record.has_displaced);
    if has_displaced && new.data.chat_template_path.is_none() {
        changed.push(SlotKind::Model);
    }
    let accepted = earlier.clone().into_accepted();
    let mut kept = as_uploaded(inputs.to_vec());
    let belongs = |input: &Input, slot: &InputSlot| match (commit::key(input), slot) {
        (Some(key), _) => key == slot.key(),
        (None, InputSlot::Training(_)) => input.slot().kind() == SlotKind::Training,
        (None, _) => input.fills(slot),
    };
    let (filled, missing): (Vec<_>, _) =
        new.input_slots().into_iter().partition(|slot| match slot {
            InputSlot::RewardModel(name) => RewardModelName(name).is_ready(new, &kept),
            InputSlot::RewardFile(file) => {
                let mut users = new.python_entries().filter(|(_, function)| function.file == *file);
                let named_before = accepted.iter().flat_map(HasUserCode::python_functions);
                !users.any(|(key, _)| is_named_anew(key))
                    && named_files(named_before, file) == named_files(new.python_functions(), file)
                    && kept.iter().any(|input| input.fills(slot))
            }
            _ => !changed.contains(&slot.kind()) && kept.iter().any(|input| belongs(input, slot)),
        });
    kept.retain(|input| filled.iter().any(|slot| belongs(input, slot)));
    Derived { kept, missing }
}
