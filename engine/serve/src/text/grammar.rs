//! Answers that follow a JSON Schema or call a tool, by llguidance's masks of tokens.

use std::sync::Arc;

use fleetune_compute::ops::sampling;
use fleetune_data::ReplyParser;
use fleetune_data::chat::tokenizer::text_tokens::is_control_token;
use fleetune_model::EngineError;
use fleetune_model::decode::Constraint;
use fleetune_model::generate::TextCodec;
use llguidance::api::TopLevelGrammar;
use llguidance::earley::Parser;
use llguidance::toktrie::{ApproximateTokEnv, TokEnv, TokRxInfo, TokTrie};
use llguidance::{Matcher, ParserFactory};
use parking_lot::Mutex;

use super::lark::Allowed;
use crate::error::ApiError;
use crate::schema_options::with_short_gaps;

/// Position of one answer in its grammar, and a parser that shares its lexer and tells its size.
#[derive(Clone)]
pub(crate) struct Grammar(pub(super) Matcher, pub(super) Arc<Mutex<Parser>>);

impl Grammar {
    /// Compiles the grammar of the `allowed` answers. Returns the reason if it is invalid or too large.
    pub(crate) fn compile(factory: &ParserFactory, allowed: Allowed<'_>) -> Result<Self, String> {
        let grammar = match (allowed.schema, allowed.functions, allowed.reasoning()) {
            // Errors of a schema alone do not quote a grammar that the client never wrote.
            (Some(schema), [], None) => {
                TopLevelGrammar::from_json_schema(with_short_gaps(schema, allowed.indent_levels()))
            }
            _ => TopLevelGrammar::from_lark(allowed.lark()),
        };
        let parser = factory.create_parser(grammar).map_err(|error| first_line(&error))?;
        let probe = Arc::new(Mutex::new(parser.parser.clone()));
        let mut matcher = Matcher::new(Ok(parser));
        // The first mask shows a grammar that no text satisfies, before the answer takes a place.
        matcher.compute_mask().map_err(|error| first_line(&error))?;
        Ok(Self(matcher, probe))
    }
}

impl Constraint for Grammar {
    fn mask(&mut self, logits: &mut [f32]) -> fleetune_model::Result<()> {
        sampling::Allowed::Bits(&self.allowed()?.unwrap_or_default()).apply(logits);
        Ok(())
    }

    fn allowed(&mut self) -> fleetune_model::Result<Option<Vec<u32>>> {
        let allowed = self.0.compute_mask_or_eos().map_err(|error| failed(&error))?;
        Ok(Some(allowed.as_slice().to_vec()))
    }

    fn accept(&mut self, token: u32) -> fleetune_model::Result<bool> {
        self.0.consume_token(token).map_err(|error| failed(&error))?;
        Ok(self.0.is_stopped())
    }
}

/// Builds the trie of a vocabulary, which all grammars of a tokenizer share.
pub(super) fn parser_factory(codec: &TextCodec) -> Result<ParserFactory, ApiError> {
    let tokenizer = codec.tokenizer();
    let count = tokenizer.vocab_size() as u32;
    let ends: Vec<u32> = codec.stop_ids().iter().copied().filter(|id| *id < count).collect();
    let Some(end) = ends.first() else {
        let why = "the model has no token that ends an answer, so it cannot follow a grammar";
        return Err(ApiError::invalid("response_format", why));
    };
    let marks = ReplyParser::marks(codec.markup(), true);
    let word = |id| {
        let mut bytes = tokenizer.token_bytes(id).map_err(ApiError::internal)?;
        let is_mark = marks.iter().any(|mark| mark.as_bytes() == bytes);
        if ends.contains(&id) || (is_control_token(tokenizer, id) && !is_mark) {
            bytes.insert(0, TokTrie::SPECIAL_TOKEN_MARKER);
        }
        Ok(bytes)
    };
    let words = (0..count).map(word).collect::<Result<Vec<_>, ApiError>>()?;
    let trie = TokTrie::from(&TokRxInfo::new(count, *end), &words).with_eos_tokens(&ends);
    let tokens: TokEnv = Arc::new(ApproximateTokEnv::new(trie));
    let mut factory = ParserFactory::new_simple(&tokens).map_err(ApiError::internal)?;
    factory.quiet().limits_mut().verbose_errors = false;
    Ok(factory)
}

fn failed(error: &impl ToString) -> EngineError {
    EngineError::input(format!("the answer cannot follow its grammar: {}", first_line(error)))
}

/// Cuts off the excerpt of the grammar.
fn first_line(error: &impl ToString) -> String {
    error.to_string().lines().next().unwrap_or_default().chars().take(400).collect()
}
