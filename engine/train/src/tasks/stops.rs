//! Texts that end the answers of an evaluation.

use fleetune_data::Question;
use fleetune_data::encoding::fewshot::Fewshot;

use super::item::Item;

/// Stop texts that a user has named.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stops<'a> {
    pub(super) texts: &'a [String],
    /// Whether the answer includes the text that ended it.
    pub(super) are_kept: bool,
}

impl Stops<'_> {
    /// Returns the texts that end the answer to a task.
    pub(super) fn texts_for(self, item: &Item) -> Vec<String> {
        let is_text = !matches!(item.question, Some(Question::Chat(_)));
        match self.texts {
            // The model would go on to invent further examples.
            [] if is_text && item.fewshot.is_some() => vec![Fewshot::DELIMITER.into()],
            texts => texts.to_vec(),
        }
    }
}
