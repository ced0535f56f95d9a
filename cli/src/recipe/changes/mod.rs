//! Changes of a recipe's keys: `--set KEY=VALUE`, and `set` of a pipeline's stage.
//!
//! ```text
//!   KEY=VALUE ─▶ Change (key, value) ─▶ recipe with the value ─▶ without the keys that it displaces
//! ```

mod change;
mod completion_length;
mod displaced;
mod lists;
mod paths;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use clap::Args;
use fleetune_shared::Notice;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::trial_label::is_listed;
use serde_json::{Map, Value};

use self::change::Change;
pub(crate) use self::change::sets_text;
pub(crate) use self::lists::{SetFlag, ValuesByKey, search_hint};
pub(crate) use self::paths::make_absolute;
use super::rpo_alpha::{drop_idle_rpo_alpha, is_dpo};
use crate::Failure;
use crate::output::Output;

/// The flag `--set`.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct SetArgs {
    /// Set a key of the recipe, such as learning_rate=1e-4; may be given several times
    ///
    /// The value is YAML, as in `labels=[a,b]`, but a key that takes text keeps `007` or `no` as
    /// text. `max_steps=null` removes a key. `sweep.max_trials=8` and `labels.0=night` set a part
    /// of a value, and lists count from 0. A path, as in `dataset_name=rows.jsonl`, is relative to
    /// the current folder.
    ///
    /// `fleetune sweep` searches a list for a key that takes one value, as in
    /// `'learning_rate=[1e-4, 3e-4]'`. For a key that takes a list or any text itself, write
    /// `sweep.parameters.KEY=[…]`.
    ///
    /// Short names such as `lr`, `epochs` and `rank` work too, and so do the keys of other tools
    /// that take the same values, such as `lora_r`. They also work as parameters of a sweep. A
    /// config of another tool is translated first, so this flag takes the keys of a recipe. A key
    /// that only other tasks have is refused.
    ///
    /// Keys of the recipe that would override or contradict a change are left out, and a note names
    /// them. For example, `num_train_epochs` displaces `max_steps`, `eval_dataset` displaces
    /// `test_split_size`, and `use_peft=false` displaces `r`. `init_adapter` and
    /// `gradient_accumulation_steps` are never left out. A sweep no longer varies a key to which
    /// this flag gives one value.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl SetArgs {
    pub(crate) fn changes(&self) -> Result<Changes, Failure> {
        Changes::parse(self.set.iter().map(String::as_str))
    }
}

/// Changes in the order in which they apply.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes(Vec<Change>);

/// Recipe after changes.
#[derive(Debug)]
pub(crate) struct Changed {
    pub(crate) file: RecipeKeys,
    /// Keys that the changes displaced.
    pub(crate) left_out: Vec<String>,
    /// Notes on keys of other tools, and on an idle key.
    notes: Vec<String>,
}

impl Changed {
    /// Returns the recipe with steps of whole groups, and prints how it differs from the written one.
    pub(crate) fn announced(mut self, output: &Output) -> RecipeKeys {
        self.notes.iter().for_each(|note| output.note(note));
        if !self.left_out.is_empty() {
            let keys = self.left_out.join("`, `");
            output.note(&format!(
                "these keys of the recipe are left out, because they conflict with the keys that you set: `{keys}`"
            ));
        }
        completion_length::rename_alias(&mut self.file);
        if let Some(steps) = self.file.fill_group() {
            output.note(&format!(
                "`gradient_accumulation_steps` is {steps}, so that a step has all `num_generations` answers to a prompt"
            ));
        }
        if let Some(warning) = rising_rate(&self.file) {
            output.warn(&warning);
        }
        self.file
    }
}

/// Returns a warning if a schedule ends above its peak, as after lowering the rate of a recipe that
/// `sweep best` has written.
fn rising_rate(file: &RecipeKeys) -> Option<String> {
    let (rate, end) = (file.learning_rate?, file.lr_scheduler_kwargs?.lr_end?);
    (end > rate).then(|| {
        format!(
            "the learning rate rises from {rate} to {end}; lower `lr_scheduler_kwargs.lr_end` too"
        )
    })
}

impl Changes {
    /// Parses values of `--set`.
    pub(crate) fn parse<'a>(pairs: impl IntoIterator<Item = &'a str>) -> Result<Self, Failure> {
        pairs.into_iter().map(Change::parse).collect::<Result<_, _>>().map(Self)
    }

    /// Takes the keys and values of a file. Errors begin with `origin`.
    pub(crate) fn of_keys(origin: &str, keys: &Map<String, Value>) -> Result<Self, Failure> {
        let change = |(key, value): (&String, &Value)| Change::of_value(origin, key, value.clone());
        keys.iter().map(change).collect::<Result<_, _>>().map(Self)
    }

    /// Returns these changes followed by `later` ones.
    pub(crate) fn then(mut self, later: Self) -> Self {
        self.0.extend(later.0);
        self
    }

    /// Returns the changes of all other keys.
    pub(crate) fn without(mut self, is_dropped: impl Fn(&str) -> bool) -> Self {
        self.0.retain(|change| !is_dropped(&change.key));
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a change sets or removes `key` or a part of it.
    pub(crate) fn touches(&self, key: &str) -> bool {
        self.0.iter().any(|change| change.key == key)
    }

    /// Returns whether a change gives `key` a list to search. See [`Self::with_searched_lists`].
    pub(crate) fn searches(&self, key: &str) -> bool {
        self.0.iter().any(|change| change.searched.as_deref() == Some(key))
    }

    /// Returns the changes with absolute paths in place of those relative to the current folder.
    pub(crate) fn with_absolute_paths(&self) -> Result<Self, Failure> {
        let here = std::env::current_dir()
            .map_err(|error| Failure::new("io", format!("the current folder: {error}")))?;
        let anchored = |change: &Change| Change { folder: Some(here.clone()), ..change.clone() };
        Ok(Self(self.0.iter().map(anchored).collect()))
    }

    /// Returns the changed keys with their values as written, for lists of jobs.
    pub(crate) fn listed(&self) -> BTreeMap<String, String> {
        let listed = self.0.iter().filter(|change| Key::named(&change.key).is_some_and(is_listed));
        listed.map(Change::listed).collect()
    }

    /// Applies the changes. Checks the types of their values, and leaves the rest to validation.
    pub(crate) fn apply(&self, file: &RecipeKeys) -> Result<Changed, Failure> {
        let mut file = file.clone();
        let mut notes = Vec::new();
        if !self.0.iter().any(|change| change.key == "task" && is_dpo(&change.readings[0])) {
            notes.extend(drop_idle_rpo_alpha(&mut file).as_ref().map(Notice::to_string));
        }
        if self.0.is_empty() {
            return Ok(Changed { file, left_out: Vec::new(), notes });
        }
        let mut keys = keys_of(&file);
        let (mut own, borrowed): (Vec<_>, Vec<_>) =
            self.0.iter().cloned().partition(Change::is_own);
        own.iter().try_for_each(|change| change.apply(&mut keys))?;
        for change in borrowed {
            let (mut meant, its_notes) = change.borrowed(&keys)?;
            // As in a file, a key of recipes wins against that of another tool.
            meant.retain(|change| !self.0.iter().any(|it| it.is_own() && it.key == change.key));
            meant.iter().try_for_each(|change| change.apply(&mut keys))?;
            own.extend(meant);
            notes.extend(its_notes);
        }
        let last_of_keys = BTreeMap::from_iter(own.iter().map(|change| (&change.key, change)));
        last_of_keys.into_values().try_for_each(Change::require_one_value)?;
        // A section may be incomplete until its last change.
        for change in &own {
            if let Err(error) = change.check(&keys) {
                let same = own.iter().filter(|other| other.key == change.key);
                let mut origins: Vec<&str> = same.map(|other| other.origin.as_str()).collect();
                origins.dedup();
                let failure = change::refused(&origins.join(" "), error);
                return Err(match change.search_flag() {
                    Some(flag) => failure.hint(search_hint(&flag)),
                    None => failure,
                });
            }
        }
        let is_replaced = |key: &str| own.iter().any(|it| it.key == key);
        let left_out = displaced::remove(&file, &mut keys, is_replaced, |key| self.searches(key));
        Ok(Changed { file: RecipeKeys::from_value(Value::Object(keys))?, left_out, notes })
    }
}

/// Returns the keys that a recipe sets.
pub(crate) fn keys_of(file: &RecipeKeys) -> Map<String, Value> {
    match serde_json::to_value(file) {
        Ok(Value::Object(keys)) => keys,
        _ => unreachable!("a recipe is a struct of JSON values"),
    }
}
