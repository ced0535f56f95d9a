//! Text of answers: its stop strings and its grammar. `fleetune_data` reads its reasoning and its tool calls.

mod codec;
mod grammar;
mod lark;
mod stop;

pub(crate) use codec::Codec;
pub(crate) use grammar::Grammar;
pub(crate) use lark::Allowed;
pub use stop::StopMatcher;
