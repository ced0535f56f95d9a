//! Assistant messages with tool calls, which an evaluation scores in addition to the last answer.

use serde_json::Value;

use super::asked::{AskedRow, RowReader};
use super::example::Example;
use super::prompt_id::PromptId;
use crate::chat::conversation::{Conversation, Role};
use crate::chat::question::Question;
use crate::format::Sample;

/// Turn in which the assistant calls tools.
#[derive(Clone, Debug, PartialEq)]
pub struct CallingTurn {
    /// Messages before the turn.
    pub question: Question,
    /// Message of the turn.
    pub answer: Value,
    /// The conversation up to the turn, in which only that is learned.
    pub example: Example,
    /// Identity of the prompt of that example, as a training row would have it.
    pub prompt_id: PromptId,
}

impl CallingTurn {
    /// Returns the learned turns of a `row` that `reader` asks for, except the one that answers the row's own question.
    #[must_use]
    pub fn all(reader: &RowReader, row: &AskedRow) -> Vec<Self> {
        let (Some(row), Some(asked), true) = (&row.example, &row.question, reader.asks_for_turns())
        else {
            return Vec::new();
        };
        let (Some(Sample::Chat { conversation, completion_from }), Question::Chat(asked)) =
            (row.sample(), asked)
        else {
            return Vec::new();
        };
        let messages = &conversation.messages;
        // A result also shows a call that is spelled in a notation of the row's own.
        let has_calls = |at: &usize| {
            messages[*at].value.contains_key("tool_calls")
                || messages.get(at + 1).is_some_and(|next| next.role == Role::Tool)
        };
        let turn = |at: usize| {
            // A prompt that ends with the assistant would be continued, so it ends before all of the turn's messages.
            let start = messages[..at].iter().rposition(|it| it.role != Role::Assistant)? + 1;
            let is_first = !(start..at).any(|it| has_calls(&it));
            if !is_first
                || !messages[at].learned
                || at < completion_from.unwrap_or(0)
                || at == asked.messages.len()
            {
                return None;
            }
            let up_to = |end: usize| Conversation {
                messages: messages[..end].to_vec(),
                tools: conversation.tools.clone(),
                arguments: conversation.arguments.clone(),
                ..*conversation
            };
            let sample = Sample::Chat { conversation: up_to(at + 1), completion_from: Some(start) };
            Some(Self {
                question: reader.shaped(Question::Chat(up_to(start))),
                answer: messages[at].value.clone().into(),
                prompt_id: PromptId::of(&sample),
                example: row.with_sample(sample),
            })
        };
        conversation.assistant_turns().filter(has_calls).filter_map(turn).collect()
    }
}
