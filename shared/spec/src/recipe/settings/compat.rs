//! The keys of a validated recipe in their released type.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "compat")]

use std::fmt;
use std::sync::OnceLock;

use super::Recipe;
use crate::recipe::RecipeFile;

/// Value that [`Recipe::file`] lends. It is made on demand, and is no part of the recipe's value.
#[derive(Default)]
pub(in crate::recipe) struct ReleasedCopy(OnceLock<Box<RecipeFile>>);

/// The clone is empty, because its recipe may be changed.
impl Clone for ReleasedCopy {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for ReleasedCopy {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Debug for ReleasedCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl Recipe {
    /// Returns the recipe as written, without the keys and words that came after version 0.4.0.
    /// [`Self::canonical_json`] has them all.
    #[must_use]
    pub fn file(&self) -> &RecipeFile {
        self.released.0.get_or_init(|| Box::new(self.keys.to_released_lossy()))
    }
}

/// Leaves out later keys, as [`Recipe::file`] does.
impl From<Recipe> for RecipeFile {
    fn from(recipe: Recipe) -> Self {
        recipe.keys.to_released_lossy()
    }
}
