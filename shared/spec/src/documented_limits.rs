//! Limits that users meet. The manual's page of limits must show each.

pub use serde_saphyr::Budget as YamlBudget;

pub use crate::expression::COMPILED_BYTES_MAX as REGEX_BYTES_MAX;
pub use crate::expression::EXPANDED_CHARS_MAX as REGEX_CHARS_MAX;
pub use crate::expression::STEPS_MAX as REGEX_STEPS_MAX;
pub use crate::gguf::ARRAY_MAX as GGUF_ARRAY_MAX;
pub use crate::gguf::COUNT_MAX as GGUF_COUNT_MAX;
pub use crate::gguf::HEADER_BYTES_MAX as GGUF_HEADER_BYTES_MAX;
pub use crate::limits::IMAGE_BYTES_MAX;
pub use crate::limits::IMAGE_PIXELS_MAX;
pub use crate::limits::JSON_DEPTH_REFUSED;
pub use crate::limits::MODEL_CONFIG_BYTES_MAX;
pub use crate::limits::RECIPE_BYTES_MAX;
pub use crate::limits::REQUEST_BODY_BYTES_MAX;
pub use crate::limits::REQUEST_IMAGES_MAX;
pub use crate::limits::REQUEST_TEXT_BYTES_MAX;
pub use crate::limits::ROW_IMAGES_MAX;
pub use crate::limits::SAFETENSORS_HEADER_BYTES_MAX;
pub use crate::limits::STOP_BYTES_MAX;
pub use crate::limits::STOPS_MAX;
pub use crate::loop_commands::request::SAMPLES_MAX as LOOP_SAMPLES_MAX;
pub use crate::recipe::settings::tools::TOOL_TIMEOUT;
pub use crate::recipe::settings::tools::TOOLS_MAX;
pub use crate::recipe::validate::custom_loop::METADATA_BYTES_MAX;
pub use crate::recipe::validate::data::LENGTH_MAX;
pub use crate::recipe::validate::rewards::NAME_CHARS_MAX as REWARD_NAME_CHARS_MAX;
pub use crate::recipe::validate::rewards::REWARDS_MAX;
pub use crate::recipe::validate::rewards::options::SOURCE_BYTES_MAX;
pub use crate::recipe::validate::rewards::options::TIMEOUT_MAX;
pub use crate::stored_responses::COORDINATOR_STORE_BYTES;
pub use crate::stored_responses::SERVER_STORE_BYTES;
