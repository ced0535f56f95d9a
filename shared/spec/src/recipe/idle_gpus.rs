//! Rules of `use_idle_gpus`, which the engine and the scheduler share.

use super::Recipe;
use super::file::RecipeKeys;

/// Checks the keys of a recipe that a user has written.
///
/// # Errors
/// With a message if it has `first_part`.
pub fn refuse_first_part(keys: &RecipeKeys) -> Result<(), &'static str> {
    match keys.first_part {
        Some(_) => Err("the fleet sets `first_part` for each attempt; remove the key"),
        None => Ok(()),
    }
}

/// A generation that several GPUs compute in parts.
pub trait UsesIdleGpus {
    /// Returns whether the recipe has the key.
    fn uses_idle_gpus(&self) -> bool;

    /// Returns the recipe for one GPU, which begins at this part.
    #[must_use]
    fn with_first_part(self, part: u64) -> Self;
}

impl UsesIdleGpus for Recipe {
    fn uses_idle_gpus(&self) -> bool {
        self.keys.use_idle_gpus == Some(true)
    }

    fn with_first_part(mut self, part: u64) -> Self {
        self.keys.first_part = Some(part);
        self
    }
}
