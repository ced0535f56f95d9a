//! Keys by which a row excludes itself or some text from the loss, and checks that training follows them.

use fleetune_spec::recipe::{DataSettings, RowLayout};
use serde_json::{Map, Value};

use super::Finding;
use crate::chat::conversation::{Role, TRAIN_FLAG_KEYS};
use crate::column_names::{Trait, column_key, is_spelling_of};
use crate::format::names::TRAIN_FLAGS;
use crate::format::{Kind, Sample, chats};
use crate::rows::image_columns::items;
use crate::values::truth_of;

/// Flags whose columns can as well hold measurements, so that 0 and 1 are no truth values there.
const MEASURES: [&str; 3] = ["loss", "masked", "training"];

/// Columns that can exclude a whole row from training.
#[derive(Clone, Debug)]
pub(crate) struct RowFlags {
    /// Names, each with the value that excludes a row.
    flags: Vec<(&'static str, bool)>,
    /// Whether rewards get the columns. All numbers are data then.
    are_prompts: bool,
}

impl RowFlags {
    /// Returns those that `layout` does not read as something else.
    pub(crate) fn of(layout: &RowLayout, are_prompts: bool) -> Self {
        let templates = layout.prompt_template.iter().chain(&layout.completion_template);
        let code =
            templates.flat_map(|it| it.split('{').skip(1).filter_map(|it| it.split('}').next()));
        let code = Vec::from_iter(code.map(column_key));
        let is_read = |name: &str| {
            let mut named = layout.dataset_columns.values().chain(&layout.dataset_text_field);
            named.any(|it| is_spelling_of(it, name)) || code.iter().any(|it| it.contains(name))
        };
        Self { flags: all_flags().filter(|(name, _)| !is_read(name)).collect(), are_prompts }
    }

    /// Returns the flag that excludes a row as its file has it, with its value.
    pub(crate) fn excluding(&self, row: &Map<String, Value>) -> Option<String> {
        let (name, cell) =
            row.iter().find(|(name, cell)| self.excludes(name, cell) == Some(true))?;
        Some(format!("{name}: {cell}"))
    }

    /// Returns whether a cell is a flag, and so no text for a prompt.
    pub(crate) fn has(&self, name: &str, cell: &Value) -> bool {
        self.excludes(name, cell).is_some()
    }

    /// Returns whether a cell excludes its row; `None` if it is no flag.
    fn excludes(&self, name: &str, cell: &Value) -> Option<bool> {
        let (flag, excluding) = self.flags.iter().find(|(flag, _)| is_spelling_of(name, flag))?;
        let is_number = cell.is_number() || cell.as_str().is_some_and(|it| it.contains(['0', '1']));
        let is_data = is_number && (self.are_prompts || MEASURES.contains(flag));
        truth_of(cell).filter(|_| !is_data).map(|value| value == *excluding)
    }
}

/// Checks a row with standard names for keys on a part of an answer.
pub(in crate::format) fn check_parts(row: &Map<String, Value>) -> Option<Finding> {
    let lists =
        row.iter().filter(|(name, _)| *name != "prompt" && Trait::Messages.applies_to(name));
    lists.flat_map(|(_, cell)| items(cell)).find_map(excluded_part).map(Finding::PartFlag)
}

/// Checks that the excluded turns of a sample are masked.
pub(crate) fn check_turns(
    sample: &Sample,
    kind: &Kind,
    settings: &DataSettings,
) -> Option<Finding> {
    let Sample::Chat { conversation, completion_from } = sample else { return None };
    let is_learned = |turn: usize| conversation.messages[turn].learned;
    let excluded = conversation.assistant_turns().filter(|turn| !is_learned(*turn)).last()?;
    match *completion_from {
        None if !settings.assistant_only_loss => Some(Finding::TurnFlag("assistant_only_loss")),
        Some(_) if !settings.completion_only_loss => {
            Some(Finding::TurnFlag("completion_only_loss"))
        }
        // A preference is learned from its first learned turn to its end.
        Some(from) if *kind != Kind::One => conversation
            .assistant_turns()
            .any(|turn| (from..excluded).contains(&turn) && is_learned(turn))
            .then_some(Finding::TurnFlagInPreference),
        _ => None,
    }
}

/// Returns the flag that excludes a part of a learned message. Parts are the items of any of its lists,
/// such as `content` or Axolotl's `train_detail`.
fn excluded_part(message: &Value) -> Option<String> {
    let parts = message.as_object()?.values().filter_map(Value::as_array).flatten();
    let mut keys = parts.filter_map(Value::as_object).flatten();
    let flag = keys.find_map(|(key, value)| exclusion(key, value))?;
    chats::turn(message).is_ok_and(|it| it.role == Role::Assistant && it.learned).then_some(flag)
}

/// Iterates over all flags, each with the value that excludes.
fn all_flags() -> impl Iterator<Item = (&'static str, bool)> {
    TRAIN_FLAG_KEYS.into_iter().map(|it| (it, false)).chain(TRAIN_FLAGS)
}

/// Returns `key: value` if that would exclude a message from the loss.
fn exclusion(key: &str, value: &Value) -> Option<String> {
    let (_, excluding) = all_flags().find(|(name, _)| *name == key)?;
    (truth_of(value) == Some(excluding)).then(|| format!("{key}: {value}"))
}
