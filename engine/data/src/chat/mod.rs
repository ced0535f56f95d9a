//! Conversations, and a model's tokenizer and chat template.

pub(crate) mod boundaries;
pub(crate) mod builtin_templates;
pub mod call_text;
pub(crate) mod content;
pub(crate) mod conversation;
pub mod episodes;
pub mod expansion;
pub(crate) mod guard;
pub mod images;
pub(crate) mod media;
pub mod model_format;
pub(crate) mod question;
pub mod reply;
pub(crate) mod schema;
pub(crate) mod template;
pub mod tokenizer;
mod tool_results;
