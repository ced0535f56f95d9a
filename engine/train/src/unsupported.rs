//! Recipe settings that this engine does not support yet. They are refused, not ignored.

use fleetune_shared::Recipe;
use fleetune_shared::internal::vision::first_image_key;
use fleetune_shared::internal::{HasKeys, HasKind};

use crate::{EngineError, Result};

/// Refuses recipes with unsupported settings.
///
/// # Errors
/// [`EngineError::input`] naming the first unsupported key.
pub fn refuse(recipe: &Recipe) -> Result<()> {
    if recipe.kind().is_scripted()
        && let Some(key) = first_image_key(recipe.keys())
    {
        return Err(EngineError::input(format!("a loop takes no images; remove `{key}`")));
    }
    recipe.check_supported().map_err(|error| EngineError::input(error.to_string()))
}
