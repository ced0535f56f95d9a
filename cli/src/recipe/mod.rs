//! Recipes on the user's disk: their relative paths, memory estimates and uploads.
//!
//! ```text
//!   recipe.yaml ────┐
//!   earlier job ────┼─▶ RecipeOnDisk ─▶ ResolvedRecipe (one run, its slots filled) ─▶ JobSpec
//!   earlier stages ─┘                                        InputFile ─▶ Uploads ─────┘
//! ```

mod adapter_base;
mod adapter_origin;
mod base_files;
mod changes;
mod commits;
mod data;
mod disk;
mod earlier_stages;
mod encoders;
mod folders;
mod hub_model;
mod images;
mod inherited_tools;
mod inputs;
mod job;
mod judges;
mod kept_length;
mod known_hashes;
mod known_images;
mod lint_base;
mod listings;
mod names;
mod of_job;
mod own_tools;
mod packed_rows;
mod pinned;
mod prompting;
mod quantized_training;
mod resolved;
mod reward_commands;
mod reward_models;
mod rpo_alpha;
mod stored;
mod template;
mod text;
mod text_reading;
mod tools;
mod trained_base;
mod uploads;
mod whole_text;

pub(crate) use adapter_base::{BaseModel, ModelForJob, NamedWeights, base_path, names_adapter};
pub(crate) use adapter_origin::{card_of_adapter, saved_card};
pub(crate) use base_files::{fetch_result, is_fetched, is_weights, result_folder};
pub(crate) use changes::{
    Changes, SetArgs, SetFlag, ValuesByKey, keys_of, make_absolute, search_hint, sets_text,
};
pub(crate) use data::{DataSets, HeldOutSplit, slices_folder};
pub(crate) use disk::RecipeOnDisk;
pub(crate) use earlier_stages::EarlierStages;
pub(crate) use encoders::{encoder_inputs, fetch_encoders, memory_of_encoders};
pub(crate) use folders::{absolute_name, cache_folder, cache_root, keep_caches_in};
pub(crate) use hub_model::{ModelSource, size_of_model};
pub(crate) use inherited_tools::common_tools;
pub(crate) use inputs::{InputFile, ListedFile, Origin, python_project};
pub(crate) use judges::{judges_of, pin_judges, pinned_scorers, served_models};
pub(crate) use kept_length::KeptLength;
pub(crate) use lint_base::{lint_base_of_adapter, lint_base_of_files};
pub(crate) use listings::Listings;
pub(crate) use names::{
    adapter_path, fetch_adapter, fetch_weights, has_known_sizes, local_path, name_on_hub,
    named_path, prompts_of_version, result_in, result_named, trained_prompts_of, version_in,
};
pub(crate) use of_job::{note_changed_data, recipe_of};
pub(crate) use own_tools::{Asker, OwnTools, require_named_tools};
pub(crate) use packed_rows::packed_rows;
pub(crate) use pinned::pin_references;
pub(crate) use quantized_training::QuantizedTraining;
pub(crate) use resolved::{ResolvedRecipe, with_keys_for_data};
pub(crate) use reward_models::{ON_SAME_BASE, RewardModels, WITH_TASK_REWARD};
pub(crate) use rpo_alpha::{confine_rpo_alpha, drop_idle_rpo_alpha};
pub(crate) use stored::StoredFiles;
pub(crate) use template::{decoded_template, read_template};
pub(crate) use text::RecipeText;
pub(crate) use text_reading::TextReading;
pub(crate) use tools::{CodeSource, start_tools};
pub(crate) use trained_base::{TrainedBase, weights_of_training};
pub(crate) use uploads::{Uploads, store_all};
pub(crate) use whole_text::WholeText;
