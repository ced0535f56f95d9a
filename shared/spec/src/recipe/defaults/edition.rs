//! The number of an edition of the defaults.

use serde::{Deserialize, Serialize};

use crate::recipe::{RecipeError, refuse};

/// Edition of the defaults with which a recipe or an evaluation runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Edition(pub u64);

impl Edition {
    /// Edition of releases up to 0.8.0, which stored none.
    pub const FIRST: Self = Self(1);
    /// Edition of new work. Raise it before a default changes, if a release has the present one.
    pub const NEWEST: Self = Self(2);

    /// Returns the value of a field that a release did not store, until a module `stored` converts its work.
    #[must_use]
    pub const fn unstated() -> Self {
        Self(0)
    }

    /// Returns the default in this edition, where `edition` has replaced the default `old` by `new`.
    #[must_use]
    pub fn default_since<T>(self, edition: u64, new: T, old: T) -> T {
        if self.0 >= edition { new } else { old }
    }

    /// Returns whether the encoding of data files is guessed from their bytes.
    pub(super) fn guesses_encoding(self) -> bool {
        self.default_since(2, false, true)
    }

    /// Returns whether a table that clearly quotes no cells is still read with quoting, which joins rows.
    #[must_use]
    pub fn keeps_joined_rows(self) -> bool {
        self.default_since(2, false, true)
    }

    /// Returns whether an adapter may run on another base than its own without being asked to.
    #[must_use]
    pub fn allows_other_base(self) -> bool {
        self.default_since(2, false, true)
    }

    /// Returns whether tools and rewards get Python's types in place of those of JSON.
    #[must_use]
    pub fn has_python_types(self) -> bool {
        self.default_since(2, true, false)
    }

    /// Returns the value of a recipe's `defaults_edition`. The newest edition is not written out.
    #[must_use]
    pub fn key_value(self) -> Option<u64> {
        (self != Self::NEWEST).then_some(self.0)
    }

    /// Returns the edition if this version has its defaults.
    ///
    /// # Errors
    /// [`RecipeError::Value`] for any other number.
    pub fn checked(self) -> Result<Self, RecipeError> {
        let (first, newest) = (Self::FIRST.0, Self::NEWEST.0);
        if !(first..=newest).contains(&self.0) {
            let expected = format!("{first} to {newest}; a higher one needs a later version");
            return refuse("defaults_edition", self.0, expected);
        }
        Ok(self)
    }
}

impl Default for Edition {
    fn default() -> Self {
        Self::NEWEST
    }
}
