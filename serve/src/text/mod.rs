//! Text of answers: its characters, its stop strings, its tool calls and its grammar.

mod characters;
mod codec;
mod grammar;
mod stop;
mod tool_calls;
mod tool_prompt;

pub(crate) use characters::{Characters, token_text};
pub(crate) use codec::Codec;
pub(crate) use grammar::{Calls, Grammar};
pub use stop::StopMatcher;
pub(crate) use tool_calls::is_call_tag;
pub use tool_calls::{Parsed, ToolCall, ToolCallParser};
