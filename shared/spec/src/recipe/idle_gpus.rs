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

impl Recipe {
    /// Returns whether it is a generation with the key. Workers compute all its parts.
    pub fn generates_in_parts(&self) -> bool {
        self.keys.use_idle_gpus == Some(true) && self.kind().makes_rows()
    }

    /// Returns whether it is a training with the key. Workers compute rows for its own trainer.
    pub fn trains_with_workers(&self) -> bool {
        self.keys.use_idle_gpus == Some(true) && !self.kind().makes_rows()
    }

    /// Returns the recipe with `use_idle_gpus`; `None` if it cannot have workers.
    pub fn with_workers(&self) -> Option<Self> {
        let keys = RecipeKeys { use_idle_gpus: Some(true), ..self.keys().clone() };
        let has_workers = Self::try_from(keys).is_ok_and(|it| it.trains_with_workers());
        has_workers.then(|| {
            let mut recipe = self.clone();
            recipe.keys.use_idle_gpus = Some(true);
            recipe
        })
    }

    /// Returns the recipe for one GPU, which begins at this part.
    #[must_use]
    pub fn with_first_part(mut self, part: u64) -> Self {
        self.keys.first_part = Some(part);
        self
    }
}
