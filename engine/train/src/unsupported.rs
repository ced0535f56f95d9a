//! Recipe settings that this engine does not support yet. They are refused, not ignored.

use fleetune_shared::Recipe;

use crate::{EngineError, Result};

/// Refuses recipes with unsupported settings.
///
/// # Errors
/// [`EngineError::input`] naming the first unsupported key.
pub fn refuse(recipe: &Recipe) -> Result<()> {
    recipe.check_supported().map_err(|error| EngineError::input(error.to_string()))
}
