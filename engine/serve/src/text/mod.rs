//! Text of answers: its characters, its stop strings, its reasoning, its tool calls and its grammar.

mod characters;
mod codec;
mod grammar;
mod harmony;
mod held;
mod lark;
mod parts;
mod reasoning;
mod reply;
mod stop;
mod syntax;
mod tool_calls;
mod tool_prompt;

pub(crate) use characters::{Characters, token_text};
pub(crate) use codec::Codec;
pub(crate) use grammar::Grammar;
pub(crate) use lark::Allowed;
pub use parts::{Reply, ToolCall};
pub(crate) use reply::marks;
pub use reply::{ReplyParser, ReplyStart};
pub use stop::StopMatcher;
pub use tool_calls::{Parsed, ToolCallParser};
