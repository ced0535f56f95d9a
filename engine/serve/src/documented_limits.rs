//! Limits that users meet. The manual's page of limits must show each.

pub use crate::admission::budget::REQUEST_BYTES_MAX;
pub use crate::admission::budget::REQUEST_BYTES_MIN;
pub use crate::admission::budget::TOKENIZERS_MAX;
pub use crate::admission::budget::TOKENIZERS_MIN;
pub use crate::admission::budget::WORKSPACE_DIVISOR;
pub use crate::admission::schema_cost::COMPILE_TIME_MAX;
pub use crate::admission::schema_cost::DEPTH_MAX as SCHEMA_DEPTH_MAX;
pub use crate::admission::schema_cost::PROPERTIES_MAX;
pub use crate::admission::workers::COMPILE_WAIT_MAX;
pub use crate::http::connections::STALL_MAX;
pub use crate::http::routes::BODY_TIME_MAX;
pub use crate::request::CHOICES_MAX;
pub use crate::request::TOP_LOGPROBS_MAX;
pub use crate::request::sampling::LOGIT_BIASES_MAX;
pub use crate::request::tools::TOOLS_MAX;
pub use crate::schema_options::INDENT_LEVELS_MAX;
pub use crate::schema_options::INDENT_SPACES;
