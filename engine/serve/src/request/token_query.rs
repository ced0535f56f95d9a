//! Fields of the routes that ask the tokenizer. Their text or tokens are read as a prompt.

use fleetune_spec::Endpoint;

use super::fields::{Fields, missing};
use crate::error::ApiError;

#[derive(Clone, Copy, Debug)]
pub(crate) enum TokenQuery {
    Tokenize { with_texts: bool },
    Detokenize,
    Info,
}

impl TokenQuery {
    /// Returns the query of a route that has one.
    pub(super) fn read(endpoint: Endpoint, fields: &mut Fields) -> Result<Option<Self>, ApiError> {
        let (query, prompt) = match endpoint {
            Endpoint::Tokenize => {
                let with_texts = fields.flag("return_token_strs")?.unwrap_or(false);
                let text = fields.take::<String>("prompt", "a text")?;
                (Self::Tokenize { with_texts }, text.map(Into::into))
            }
            Endpoint::Detokenize => {
                let ids = fields.take::<Vec<u32>>("tokens", "a list of token ids")?;
                (Self::Detokenize, Some(ids.ok_or_else(|| missing("tokens"))?.into()))
            }
            Endpoint::TokenizerInfo => (Self::Info, Some("".into())),
            _ => return Ok(None),
        };
        fields.set("prompt", prompt);
        Ok(Some(query))
    }
}
