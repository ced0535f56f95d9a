//! Limits that users meet. The manual's page of limits must show each.

pub use crate::annotation::NOTE_CHARS_MAX;
pub use crate::annotation::TAG_CHARS_MAX;
pub use crate::annotation::TAG_SYMBOLS;
pub use crate::annotation::TAGS_MAX;
pub use crate::job_ref::RANGE_JOBS_MAX;
pub use crate::registry::ALIAS_CHARS_MAX;
pub use crate::registry::GATE_TESTS_MAX;
pub use crate::registry::MODEL_NAME_CHARS_MAX;
pub use crate::registry::TESTS_PER_VERSION_MAX;
pub use crate::saved::NAME_CHARS_MAX as SAVED_NAME_CHARS_MAX;
