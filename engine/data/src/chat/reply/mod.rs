//! The reader of answers, for the server, rewards, evaluation and the commands that generate.
//!
//! ```text
//!   tokens ─▶ characters ─▶ parser ─┬─▶ reasoning ─▶ tool_calls ─┬─▶ ReplyParts ─▶ Reply
//!                                   └─▶ harmony ─────────────────┘
//! ```
//!
//! [`ReplyReader`] joins the steps. Stop strings apply after the reasoning.

mod characters;
mod context;
mod function;
mod harmony;
mod held;
mod parser;
mod parts;
mod reader;
mod reasoning;
mod stop;
mod syntax;
mod tool_calls;
mod whole;

pub use characters::Characters;
pub use context::{ReplyContext, context_of_words};
pub use function::Function;
pub use parser::{ReplyParser, ReplyStart};
pub use parts::{ReplyParts, ToolCall};
pub use reader::ReplyReader;
pub use stop::StopMatcher;
pub(crate) use syntax::calls_in;
pub use tool_calls::{Parsed, ToolCallParser};
pub use whole::Reply;
