//! Recipes on the user's disk: their relative paths, memory estimates and uploads.
//!
//! ```text
//!   recipe.yaml ─▶ RecipeOnDisk ─▶ Planned (recipe fitted to its model, estimates) ─▶ JobSpec
//!                                                                 files ─▶ blobs ──┘
//! ```

mod adapter_base;
mod base_files;
mod changes;
mod data;
mod disk;
mod folders;
mod hub_model;
mod inputs;
mod known_hashes;
mod names;
mod prompting;
mod resolved;
mod resume;
mod reward_models;
mod stored;
mod text;

pub(crate) use adapter_base::{BaseModel, base_path};
pub(crate) use changes::{Changes, SetArgs, keys_of, sets_text};
pub(crate) use data::DataSets;
pub(crate) use disk::RecipeOnDisk;
pub(crate) use folders::absolute_name;
pub(crate) use hub_model::ModelSource;
pub(crate) use inputs::{InputFile, upload};
pub(crate) use names::{
    ResultName, adapter_path, fetch_adapter, fetch_weights, is_fetched, local_path, named_path,
    result_folder, split_choice,
};
pub(crate) use resolved::ResolvedRecipe;
pub(crate) use resume::resuming;
pub(crate) use reward_models::{AS_ADAPTER, ON_SAME_BASE, RewardModels, WITH_TASK_REWARD};
pub(crate) use stored::{ClonedRecipe, recipe_of};
pub(crate) use text::RecipeText;
