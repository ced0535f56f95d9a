//! Text of answers: its codec and its grammar. `fleetune_data` reads its reasoning, its stop strings and its tool calls.

mod codec;
mod grammar;
mod lark;
mod metered;
mod schema;

pub(crate) use codec::Codec;
pub(crate) use grammar::Grammar;
pub(crate) use lark::Allowed;
pub(crate) use metered::Metered;
pub use schema::SchemaGrammars;
