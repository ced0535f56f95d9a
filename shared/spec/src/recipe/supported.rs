//! Settings that a recipe can have but the engine cannot train. They are refused, not ignored.

use super::{LoraInit, Method, Recipe, RecipeError};

impl Recipe {
    /// Refuses settings that this version cannot train.
    ///
    /// # Errors
    /// [`RecipeError::Type`] with the first such key.
    pub fn check_supported(&self) -> Result<(), RecipeError> {
        match &self.method {
            Method::Lora(lora) if lora.init == LoraInit::Loftq => Err(RecipeError::Type(
                "`init_lora_weights` is loftq, which this version does not support; leave it out"
                    .into(),
            )),
            _ => Ok(()),
        }
    }
}
