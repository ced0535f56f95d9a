//! The released result of a translation, whose recipe is a [`RecipeFile`].
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "compat")]

use std::path::Path;

use fleetune_shared::ModelSpec;
use fleetune_shared::internal::RecipeKeys;
use fleetune_shared::recipe::RecipeFile;

use crate::detect::LAYERS;
use crate::imported::{self, ImportedAs};
use crate::{Expected, ImportError};

/// Translated config.
pub type Imported = ImportedAs<RecipeFile>;

/// Translates the text of a config in `folder`. Returns `None` for a recipe without keys of other
/// tools. It fails for a config that needs a key which [`RecipeFile`] lacks, but ignores `layer_offloading`.
pub fn import(
    text: &str,
    folder: &Path,
    expected: Expected,
) -> Result<Option<Imported>, ImportError> {
    let found = imported::import_ignoring(&[LAYERS], text, folder, expected)?;
    let Some(found) = found else { return Ok(None) };
    Ok(Some(found.with_recipe(found.recipe.to_released()?)))
}

impl<R> ImportedAs<R> {
    fn with_recipe<T>(&self, recipe: T) -> ImportedAs<T> {
        ImportedAs {
            tool: self.tool,
            recipe,
            ignored: self.ignored.clone(),
            warnings: self.warnings.clone(),
            refused: self.refused.clone(),
        }
    }
}

impl Imported {
    /// Lowers `max_length` to the positions that the model has, which other tools do not check.
    pub fn limit_length(&mut self, model: &ModelSpec) {
        let mut limited = self.with_all_keys();
        limited.limit_length(model);
        *self = limited.with_recipe(limited.recipe.to_released_lossy());
    }

    /// Validates the recipe as the commands that train do.
    pub fn validate(&self, model: Option<&ModelSpec>) -> Result<(), ImportError> {
        self.with_all_keys().validate(model)
    }

    /// Returns lines for the user: the warnings and the number of ignored keys.
    pub fn notes(&self) -> Vec<String> {
        self.with_all_keys().notes()
    }

    /// Returns an error that names all keys without a counterpart.
    pub fn require_all(&self) -> Result<(), ImportError> {
        self.with_all_keys().require_all()
    }

    fn with_all_keys(&self) -> imported::Imported {
        self.with_recipe(RecipeKeys::from_released(&self.recipe))
    }
}
