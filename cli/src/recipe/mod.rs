//! Recipes on the user's disk: their relative paths, memory estimates and uploads.
//!
//! ```text
//!   recipe.yaml ─▶ RecipeOnDisk ─▶ Planned (recipe fitted to its model, estimates) ─▶ JobSpec
//!                                                                 files ─▶ blobs ──┘
//! ```

mod data;
mod disk;
mod inputs;
mod known_hashes;
mod names;
mod resolved;

pub(crate) use disk::RecipeOnDisk;
pub(crate) use inputs::{InputFile, upload};
pub(crate) use names::{local_path, path_of};
pub(crate) use resolved::ResolvedRecipe;
