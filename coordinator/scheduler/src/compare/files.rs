//! Identity of the files that a recipe key names: their contents, not their paths.

use fleetune_shared::inputs::JobInputs;
use fleetune_shared::recipe::InputSlot;
use fleetune_shared::recipe::keys::SlotKind;
use fleetune_shared::recipe::reward::PythonFunction;
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::{Input, Recipe};

/// Returns a hash of the contents of the files of one kind; `None` if there are none.
pub(super) fn contents(inputs: &[Input], kind: SlotKind) -> Option<String> {
    let is_wanted = |input: &Input| input.slot().kind() == kind;
    if kind == SlotKind::Template {
        // It has a copy beside each model and adapter.
        let first = inputs.iter().position(is_wanted)?;
        return JobInputs(&inputs[..=first]).digest_of(is_wanted);
    }
    JobInputs(inputs).digest_of(is_wanted)
}

/// Returns a hash of the contents of a reward model.
pub(super) fn reward_model(inputs: &[Input], name: &str) -> Option<String> {
    let slot = InputSlot::RewardModel(name.into());
    JobInputs(inputs).digest_of(|input| input.fills(&slot))
}

/// Returns `FILE.py:FUNCTION` with a hash of the file, its modules and its `files` in place of its
/// path.
pub(super) fn reward_function(inputs: &[Input], written: &str) -> Option<String> {
    JobInputs(inputs).identity_of(&PythonFunction::parse(written)?)
}

/// Does the same for all tools under a recipe `key`; `None` if it has none.
pub(super) fn tools(inputs: &[Input], recipe: &Recipe, key: &str) -> Option<String> {
    let entries = recipe.tools()?.entries().filter(|(name, _)| *name == key);
    let all = entries.map(|(_, tool)| JobInputs(inputs).identity_of(&tool.function));
    Some(all.collect::<Option<Vec<_>>>()?.join(" ")).filter(|all| !all.is_empty())
}

/// Returns a name with the start of a hash, which tells it from the same name with other contents.
pub(super) fn tagged(name: &str, digest: &str) -> String {
    format!("{name}#{digest:.6}")
}

/// Returns whether `text` is a [`tagged`] form of `name`.
pub(super) fn is_tagged(text: &str, name: &str) -> bool {
    text.rsplit_once('#').is_some_and(|(start, _)| start == name)
}
