//! Recipe settings that this engine does not support yet. They are refused, not ignored.

use fleetune_shared::Recipe;
use fleetune_shared::recipe::{LoraInit, Method};

use crate::{EngineError, Result};

/// Refuses recipes with unsupported settings.
///
/// # Errors
/// [`EngineError::input`] naming the first unsupported key.
pub fn refuse(recipe: &Recipe) -> Result<()> {
    match &recipe.method {
        Method::Lora(lora) if lora.init == LoraInit::Loftq => Err(EngineError::input(
            "recipe: `init_lora_weights` is loftq, which this version does not support; leave it out",
        )),
        _ => Ok(()),
    }
}
