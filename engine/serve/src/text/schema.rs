//! One JSON Schema for all answers of a model, outside a server.

use fleetune_data::{Markup, ReplyStart};
use fleetune_model::decode::Constraint;
use fleetune_model::generate::TextCodec;
use fleetune_model::{EngineError, Result};
use llguidance::ParserFactory;
use llguidance::toktrie::ApproximateTokEnv;
use serde_json::{Map, Value};

use super::grammar::{Grammar, parser_factory};
use super::lark::Allowed;
use crate::schema_options::schema_of;

/// Grammars of one schema and one model, by the place at which an answer starts.
#[derive(Default)]
pub struct SchemaGrammars(Vec<(ReplyStart, Grammar)>);

impl SchemaGrammars {
    /// Checks a `response_format` without a model.
    ///
    /// # Errors
    /// [`EngineError::input`] if it cannot be enforced.
    pub fn check(format: &Map<String, Value>) -> Result<()> {
        let mut factory =
            ParserFactory::new_simple(&ApproximateTokEnv::single_byte_env()).map_err(refused)?;
        compile(factory.quiet(), format, Markup::default(), ReplyStart::Text).map(drop)
    }

    /// Returns the grammar of the answer to `prompt`. Every call must have the same format and codec.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn get(
        &mut self,
        format: &Map<String, Value>,
        codec: &TextCodec,
        prompt: &[u32],
    ) -> Result<Box<dyn Constraint>> {
        let start =
            ReplyStart::of(codec.markup(), &ReplyStart::tail(codec.tokenizer(), prompt)?, None);
        if let Some((_, known)) = self.0.iter().find(|(place, _)| *place == start) {
            return Ok(Box::new(known.clone()));
        }
        let grammar =
            compile(&parser_factory(codec).map_err(refused)?, format, codec.markup(), start)?;
        self.0.push((start, grammar.clone()));
        Ok(Box::new(grammar))
    }
}

fn compile(
    factory: &ParserFactory,
    format: &Map<String, Value>,
    markup: Markup,
    start: ReplyStart,
) -> Result<Grammar> {
    let schema = schema_of(&format.clone().into()).map_err(refused)?;
    let allowed = Allowed {
        schema: schema.as_ref(),
        functions: &[],
        several_calls: false,
        is_bare: false,
        is_list: false,
        has_free_text: false,
        markup,
        start,
    };
    Grammar::compile(factory, allowed).map_err(refused)
}

fn refused(why: impl std::fmt::Display) -> EngineError {
    EngineError::input(format!("`response_format` cannot be enforced: {why}"))
}
