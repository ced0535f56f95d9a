//! Rows whose tokens are all trained on, although a recipe asks for a loss on the responses only.
//!
//! TRL refuses `assistant_only_loss` for rows that are no conversations. Here it is the default, and a
//! recipe may mix conversations with text, so only a key that the recipe spells out gets a warning.

use fleetune_spec::{Notice, Recipe};
use serde::{Deserialize, Serialize};

/// Number of rows without a masked token, and the place of the first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct UnmaskedRows {
    rows: u64,
    pub(super) first: Option<String>,
}

impl UnmaskedRows {
    pub(super) fn count(&mut self, place: &str) {
        self.rows += 1;
        self.first.get_or_insert_with(|| place.to_owned());
    }

    /// Returns a labelled line if there are such rows and `recipe` sets a key that masks prompts.
    pub(crate) fn warning(&self, recipe: &Recipe) -> Option<String> {
        let first = self.first.as_ref()?;
        let keys = recipe.keys();
        let subject = match (keys.assistant_only_loss, keys.completion_only_loss) {
            (Some(true), Some(true)) => "`assistant_only_loss` and `completion_only_loss` have",
            (Some(true), _) => "`assistant_only_loss` has",
            (_, Some(true)) => "`completion_only_loss` has",
            _ => return None,
        };
        let rows = if self.rows == 1 { "1 row".to_owned() } else { format!("{} rows", self.rows) };
        let warning = Notice::warning(format!(
            "{subject} no effect on {rows} of those read, so their whole text is learned (first: \
             {first}); `assistant_only_loss` masks rows of `messages`, and \
             `completion_only_loss` those of `prompt` and `completion`; see `fleetune docs \
             faq#how-do-i-train-only-on-the-responses`"
        ));
        Some(warning.to_string())
    }
}
