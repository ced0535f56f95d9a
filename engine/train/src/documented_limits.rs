//! Limits that users meet. The manual's page of limits must show each.

pub use fleetune_shared::generation::PARTS_MAX as GENERATED_FILES_MAX;

pub use crate::trained_prompts::PROMPTS_MAX as TRAINED_PROMPTS_MAX;
