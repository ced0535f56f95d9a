//! A tokenizer and chat template with what the server derives from them.

use std::sync::OnceLock;

use fleetune_data::RowReader;
use fleetune_model::generate::TextCodec;
use llguidance::ParserFactory;

use super::grammar::parser_factory;
use crate::error::ApiError;

/// Converts between text and tokens for the base or for adapters.
pub(crate) struct Codec {
    pub(crate) text: TextCodec,
    /// Built for the first request with `columns`.
    rows: OnceLock<Result<RowReader, ApiError>>,
    /// Built for the first request with a grammar, because most servers never get one.
    grammars: OnceLock<Result<ParserFactory, ApiError>>,
}

impl Codec {
    pub(crate) fn new(text: TextCodec) -> Self {
        Self { text, rows: OnceLock::new(), grammars: OnceLock::new() }
    }

    /// Returns the compiler of grammars. The first call blocks while it reads the whole vocabulary.
    pub(crate) fn grammars(&self) -> Result<&ParserFactory, ApiError> {
        self.grammars.get_or_init(|| parser_factory(&self.text)).as_ref().map_err(Clone::clone)
    }

    /// Returns the reader of rows in the layout that the model was trained on.
    pub(crate) fn rows(&self) -> Result<&RowReader, ApiError> {
        let reader = || {
            RowReader::of(self.text.format()).map_err(|error| ApiError::of_engine("columns", error))
        };
        self.rows.get_or_init(reader).as_ref().map_err(Clone::clone)
    }

    /// Returns the bytes of a token.
    pub(crate) fn bytes(&self, id: u32) -> Result<Vec<u8>, ApiError> {
        self.text.tokenizer().token_bytes(id).map_err(ApiError::internal)
    }
}
