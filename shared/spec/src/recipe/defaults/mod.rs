//! Editions of the defaults, by which stored work keeps the values that it began with.
//!
//! ```text
//!   a user's recipe ──▶ keys without `defaults_edition` ──store──▶ defaults_edition: 2
//!   a release's work, without the key ──read──▶ defaults_edition: 1
//! ```
//!
//! In memory and between programs, only a recipe of an earlier edition has the key. The module `stored`
//! writes and reads it. An evaluation job always has a field of that name.
//! `docs/contributing/recipe-keys.md` says how to change a default.

mod edition;
mod evaluation;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use encoding_rs::WINDOWS_1252;

pub use self::edition::Edition;
pub use self::evaluation::EvalDefaults;
use super::keys::{Key, Topic};
use super::{EvalStrategy, FinetuningTask, Recipe, RecipeError, RecipeKeys};
use crate::text::encoding_named;

impl RecipeKeys {
    /// Returns the default of this recipe, as [`Edition::default_since`].
    #[must_use]
    pub fn default_since<T>(&self, edition: u64, new: T, old: T) -> T {
        self.edition().default_since(edition, new, old)
    }

    /// Returns whether the encoding of data files is guessed from their bytes.
    #[must_use]
    pub fn guesses_encoding(&self) -> bool {
        self.edition().guesses_encoding()
    }

    /// Returns whether a table that clearly quotes no cells is still read with quoting, which joins rows.
    #[must_use]
    pub fn keeps_joined_rows(&self) -> bool {
        self.edition().keeps_joined_rows()
    }

    /// Returns whether flags of rows are followed, classes translated, questions of pairs found and all turns learned.
    #[must_use]
    pub fn mends_rows(&self) -> bool {
        self.default_since(2, true, false)
    }

    /// Returns whether equal files and keys give this recipe the rows of `other`. Only reading them would
    /// tell whether the rules of two editions differ in effect.
    #[must_use]
    pub fn reads_rows_like(&self, other: &Self) -> bool {
        self.mends_rows() == other.mends_rows()
    }

    /// Returns whether running text is learned by lines, although `sample_by` does not say so.
    #[must_use]
    pub fn learns_lines_by_default(&self) -> bool {
        self.default_since(2, false, true)
            && self.sample_by.is_none()
            && self.task.unwrap_or_default() == FinetuningTask::Sft
    }

    /// Returns the value in effect of `load_best_model_at_end`.
    #[must_use]
    pub fn loads_best_model(&self) -> bool {
        let evaluates = self.holds_out_rows() && self.eval_strategy != Some(EvalStrategy::No);
        self.load_best_model_at_end.unwrap_or(self.default_since(2, evaluates, false))
    }

    /// Returns whether `init_adapter` may have been trained on another base.
    #[must_use]
    pub fn allows_other_base(&self) -> bool {
        self.allow_other_base.unwrap_or(self.edition().allows_other_base())
    }

    /// Returns whether a run keeps bf16 or INT8 although its check finds the gradient spoiled.
    #[must_use]
    pub fn allows_imprecise_gradient(&self) -> bool {
        self.allow_imprecise_gradient.unwrap_or(self.default_since(2, false, true))
    }

    /// Returns whether one recipe guesses the encoding and the other writes Windows-1252 under `key`.
    /// Each file that the guess accepts has the same text under that name.
    pub(super) fn spells_guess(&self, other: &Self, key: &Key) -> bool {
        let guesses = |it: &Self| it.guesses_encoding() && it.dataset_encoding.is_none();
        let is_western = |it: &Self| {
            it.dataset_encoding.as_deref().and_then(encoding_named) == Some(WINDOWS_1252)
        };
        key.name() == "dataset_encoding"
            && ((guesses(self) && is_western(other)) || (guesses(other) && is_western(self)))
    }

    /// Returns the names of the keys that two recipes write differently.
    #[must_use]
    pub fn keys_written_differently(&self, other: &Self) -> BTreeSet<&'static str> {
        Key::all()
            .filter(|key| key.topic() != Topic::Defaults)
            .filter(|key| self.differs_in(other, key) && !self.spells_guess(other, key))
            .map(Key::name)
            .collect()
    }

    /// Returns the names of the keys that this recipe leaves out, and that have another default in the
    /// edition of `other`. If the recipe is invalid in either edition, all keys that it leaves out count.
    #[must_use]
    pub fn keys_with_other_defaults(&self, other: &Self) -> BTreeSet<&'static str> {
        if self.edition() == other.edition() {
            return BTreeSet::new();
        }
        let twin = Self { defaults_edition: other.defaults_edition, ..self.clone() };
        let runs = self.clone().into_accepted().ok().zip(twin.into_accepted().ok());
        Key::all()
            .filter(|key| key.topic() != Topic::Defaults && self.written(key).is_none())
            .filter(|key| runs.as_ref().is_none_or(|(own, twin)| key.differs(own, twin)))
            .map(Key::name)
            .collect()
    }

    /// Returns the names of the keys that two recipes write differently, or leave to different defaults.
    #[must_use]
    pub fn differing_keys(&self, other: &Self) -> BTreeSet<&'static str> {
        &self.keys_written_differently(other) | &self.keys_with_other_defaults(other)
    }

    /// Gives a recipe that resumes a run the defaults of that run, unless it names its own.
    pub fn keep_defaults_of(&mut self, begun: &Self) {
        self.defaults_edition = self.defaults_edition.or(begun.defaults_edition);
    }

    /// Returns the edition of the recipe's defaults.
    #[must_use]
    pub fn edition(&self) -> Edition {
        self.defaults_edition.map_or(Edition::NEWEST, Edition)
    }

    /// Returns the recipe with the defaults of `edition`.
    pub(super) fn with_edition(self, edition: Edition) -> Result<Self, RecipeError> {
        Ok(Self { defaults_edition: edition.checked()?.key_value(), ..self })
    }
}

impl Recipe {
    /// Returns [`Self::canonical_json`] without the keys that no user wrote.
    /// Its hash is part of the lineage, and so stays the same in later versions.
    #[must_use]
    pub fn lineage_json(mut self) -> String {
        self.keys = self.keys.without(Key::is_internal);
        self.canonical_json()
    }
}
