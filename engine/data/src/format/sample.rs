//! Parsed rows, before they are tokenised.

use fleetune_spec::recipe::DataSettings;

use crate::batch::Row;
use crate::chat::conversation::{Conversation, Message};
use crate::chat::question::Question;
use crate::values::is_blank;

/// A parsed row.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Sample {
    /// A conversation. `completion_from` is the index of the first message of the completion, if
    /// the layout has one.
    Chat { conversation: Conversation, completion_from: Option<usize> },
    /// A text and its continuation. Both can contain special tokens.
    Text { prompt: String, completion: String },
    /// A text and its continuation that are made of cells, so special tokens are spelled out. They
    /// count in a prompt that `is_written`, which stands so in its file.
    Literal { prompt: String, completion: String, is_written: bool },
    /// A text that can contain special tokens.
    Plain(String),
    /// Tokens from another program.
    Tokens(Row),
    /// A question that the model answers. It continues a last answer of a conversation.
    Prompt(Question),
    /// A conversation that ends with an answer of the model, whatever that is.
    Answered(Conversation),
}

impl Sample {
    /// Returns a text with its continuation, or as a prompt.
    pub(super) fn text(prompt: String, completion: Option<String>) -> Self {
        match completion {
            Some(completion) => Self::Text { prompt, completion },
            None => Self::Prompt(Question::Text(prompt)),
        }
    }
}

/// Returns whether a text that the model is to learn is empty.
pub(super) fn has_empty_answer(sample: &Sample, settings: &DataSettings) -> bool {
    let is_empty = |text: &str| text.trim_start().is_empty();
    match sample {
        Sample::Tokens(_) | Sample::Prompt(_) | Sample::Answered(_) => false,
        Sample::Plain(text) => is_empty(text),
        // Where the prompt is learned too, it can be the whole text.
        Sample::Text { prompt, completion } | Sample::Literal { prompt, completion, .. } => {
            is_empty(completion) && (settings.completion_only_loss || is_empty(prompt))
        }
        Sample::Chat { conversation, completion_from } => {
            let says_nothing = |message: &Message| {
                let mut parts = message.value.iter();
                parts.all(|(key, part)| key == "role" || key == "name" || is_blank(part))
            };
            let turns = conversation.assistant_turns();
            let mut turns = turns.filter(|i| *i >= completion_from.unwrap_or(0));
            turns.any(|i| {
                let turn = &conversation.messages[i];
                turn.learned && says_nothing(turn)
            })
        }
    }
}
