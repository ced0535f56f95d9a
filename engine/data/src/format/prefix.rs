//! `prefix_tokens`: the beginning of a row's text as its prompt.

use fleetune_spec::Recipe;
use fleetune_spec::recipe::DataSettings;
use serde_json::{Map, Value};

use super::names::name_as_written;
use crate::chat::guard::Guarded;
use crate::chat::tokenizer::Tokenizer;
use crate::values::is_blank;

/// Tokens that are read beyond a prefix, so that its last word is split as in the whole text.
const LOOKAHEAD_TOKENS: usize = 8;

/// Range of the lengths of prefixes in tokens, with both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PrefixLengths {
    min: u64,
    max: u64,
}

impl PrefixLengths {
    /// Returns those of a recipe that sets `prefix_tokens`.
    pub(crate) fn of(recipe: &Recipe) -> Option<Self> {
        let ends = recipe.keys().prefix_tokens.as_deref()?;
        Some(Self { min: *ends.first()?, max: *ends.last()? })
    }

    /// Replaces the text of a row by its prefix.
    pub(crate) fn cut(
        self,
        row: &mut Map<String, Value>,
        settings: &DataSettings,
        tokenizer: &Tokenizer,
    ) -> Result<(), String> {
        let column = name_as_written(row, &settings.text_field, settings);
        match column.and_then(|name| row.get_mut(&name)) {
            Some(Value::String(text)) => {
                *text = self.prefix(text, tokenizer).map_err(|why| why.to_string())?.to_owned();
                Ok(())
            }
            Some(cell) if is_blank(cell) => Ok(()),
            _ => Err(format!(
                "`prefix_tokens` needs a text in the column `{}`; `dataset_text_field` names another",
                settings.text_field
            )),
        }
    }

    /// Draws a length from the hash of a text, so that neither its place nor the seed changes it.
    fn draw(self, text: &str) -> usize {
        let hash = blake3::hash(text.as_bytes());
        let number = u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]));
        (self.min + number % (self.max - self.min + 1)) as usize
    }

    /// Returns the first tokens of a text, in whole characters. White space at their end is left out,
    /// because tokenizers join it with the next word.
    fn prefix<'a>(self, text: &'a str, tokenizer: &Tokenizer) -> crate::Result<&'a str> {
        let up_to = |end: usize| (end..text.len()).find_map(|at| text.get(..at)).unwrap_or(text);
        let tokens = self.draw(text);
        let start = up_to((tokens + LOOKAHEAD_TOKENS) * tokenizer.token_bytes_max());
        let encoded =
            tokenizer.encode_guarded(&Guarded { text: start.to_owned(), pairs: Vec::new() })?;
        Ok(encoded.ranges.get(tokens - 1).map_or(start, |last| up_to(last.end)).trim_end())
    }
}
