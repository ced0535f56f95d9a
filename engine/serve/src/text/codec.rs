//! A tokenizer and chat template with what the server derives from them.

use std::sync::OnceLock;

use fleetune_model::generate::TextCodec;
use llguidance::ParserFactory;

use super::grammar::parser_factory;
use super::tool_prompt::ToolSupport;
use crate::error::ApiError;

/// Converts between text and tokens for the base or for adapters.
pub(crate) struct Codec {
    pub(crate) text: TextCodec,
    pub(crate) tools: ToolSupport,
    /// Built for the first request with a grammar, because most servers never get one.
    grammars: OnceLock<Result<ParserFactory, ApiError>>,
}

impl Codec {
    pub(crate) fn new(text: TextCodec) -> Self {
        Self { tools: ToolSupport::of(&text), text, grammars: OnceLock::new() }
    }

    /// Returns the compiler of grammars. The first call blocks while it reads the whole vocabulary.
    pub(crate) fn grammars(&self) -> Result<&ParserFactory, ApiError> {
        self.grammars
            .get_or_init(|| parser_factory(&self.text, self.tools.markup))
            .as_ref()
            .map_err(Clone::clone)
    }

    /// Returns the bytes of a token.
    pub(crate) fn bytes(&self, id: u32) -> Result<Vec<u8>, ApiError> {
        self.text.tokenizer().token_bytes(id).map_err(ApiError::internal)
    }
}
