//! Look-up of rows, and the values that a recipe has for them.

use std::collections::HashMap;
use std::sync::LazyLock;

use serde_json::{Map, Value};

use super::key::{Fact, Key};
use super::table::KEYS;
use crate::recipe::{RENAMED_KEY, Recipe, RecipeKeys};

/// Index of the table, because a coordinator reads a thousand recipes per second.
static BY_NAME: LazyLock<HashMap<&str, &Key>> =
    LazyLock::new(|| Key::all().map(|key| (key.name, key)).collect());

impl Key {
    /// Returns the rows of all keys.
    pub fn all() -> std::slice::Iter<'static, Self> {
        KEYS.iter()
    }

    /// Returns the rows that state a fact.
    pub fn with(fact: Fact) -> impl Iterator<Item = &'static Self> {
        Self::all().filter(move |key| key.has(fact))
    }

    /// Returns the row of a key.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        BY_NAME.get(name).copied()
    }

    /// Returns the row of a key by any name that a user may write.
    #[must_use]
    pub fn spelled(name: &str) -> Option<&'static Self> {
        let name = if name == RENAMED_KEY.1 { RENAMED_KEY.0 } else { name };
        Self::named(name).or_else(|| Self::aliased(name))
    }

    /// Returns the row that has `name` among its aliases.
    pub(crate) fn aliased(name: &str) -> Option<&'static Self> {
        Self::all().find(|key| key.aliases().contains(&name))
    }
}

impl Fact {
    /// Returns whether `name` is a key whose row states the fact.
    #[must_use]
    pub fn holds_for(self, name: &str) -> bool {
        Key::named(name).is_some_and(|key| key.has(self))
    }
}

fn values(read: impl Fn(&Key) -> Option<Value>) -> Map<String, Value> {
    Key::all().filter_map(|key| read(key).map(|value| (key.name.to_owned(), value))).collect()
}

impl RecipeKeys {
    /// Returns the value that the recipe writes out for a key.
    #[must_use]
    pub fn written(&self, key: &Key) -> Option<Value> {
        (key.written)(self)
    }

    /// Returns whether two recipes write different values of a key, or only one of them writes any.
    #[must_use]
    pub fn differs_in(&self, other: &Self, key: &Key) -> bool {
        key.identity(self.written(key)) != key.identity(other.written(key))
    }

    /// Returns the written values of some keys, in the order of the table.
    #[must_use]
    pub fn values_of(&self, is_wanted: impl Fn(&Key) -> bool) -> Map<String, Value> {
        values(|key| if is_wanted(key) { self.written(key) } else { None })
    }

    /// Returns the recipe without some keys. Its sweep keeps its parameters.
    #[must_use]
    pub fn without(mut self, is_removed: impl Fn(&Key) -> bool) -> Self {
        Key::all().filter(|key| is_removed(key)).for_each(|key| (key.remove)(&mut self));
        self
    }
}

impl Recipe {
    /// Returns [`Key::effective`] of all keys that have a value. Defaults that depend on the model
    /// need [`Self::fit_model`] first, or [`Self::as_run_on`] for a stored recipe.
    #[must_use]
    pub fn effective(&self) -> Map<String, Value> {
        values(|key| key.effective(self))
    }
}
