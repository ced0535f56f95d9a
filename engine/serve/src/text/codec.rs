//! A tokenizer and chat template with what the server derives from them.

use std::sync::{Arc, OnceLock};

use fleetune_data::RowReader;
use fleetune_data::chat::tokenizer::text_tokens::text_token_ids;
use fleetune_model::generate::TextCodec;
use llguidance::ParserFactory;
use tokio::sync::OwnedSemaphorePermit;

use super::grammar::parser_factory;
use crate::error::ApiError;

/// Converts between text and tokens for the base or for adapters.
pub(crate) struct Codec {
    pub(crate) text: TextCodec,
    /// Built for the first request with `columns`.
    rows: OnceLock<Result<RowReader, ApiError>>,
    /// Built for the first request with a grammar, because most servers never get one.
    grammars: Arc<OnceLock<Result<ParserFactory, ApiError>>>,
    /// Whether it holds a vocabulary or a trie in addition to the base's.
    pub(crate) has_own_tables: bool,
    /// Counts such a codec in the cache of adapters until it is freed.
    pub(crate) permit: OnceLock<OwnedSemaphorePermit>,
}

impl Codec {
    /// Creates the codec of the base.
    pub(crate) fn new(text: TextCodec) -> Self {
        let (rows, grammars, permit) = Default::default();
        Self { text, rows, grammars, has_own_tables: false, permit }
    }

    /// Creates the codec of an adapter. One that only changes the prompt shares the tables of `base`.
    pub(crate) fn of_adapter(text: TextCodec, base: &Self) -> Self {
        let shares_tables = text.tokenizer().shares_vocabulary(base.text.tokenizer())
            && text_token_ids(text.tokenizer()) == text_token_ids(base.text.tokenizer())
            && text.stop_ids() == base.text.stop_ids()
            && text.markup() == base.text.markup();
        if shares_tables {
            Self { grammars: base.grammars.clone(), ..Self::new(text) }
        } else {
            Self { has_own_tables: true, ..Self::new(text) }
        }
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
