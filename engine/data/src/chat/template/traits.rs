//! Differences between templates that decide how messages are passed and how turns are located.

use super::floats::Floats;
use super::markup::{Markup, ReasoningMarks};
use crate::stored::ResultOrder;

/// Place in a message at which a template reads reasoning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReasoningPlace {
    /// Wherever the row has it.
    #[default]
    AsGiven,
    /// Only under a key such as `reasoning_content`.
    Key,
    /// In a part of `content` of the type `thinking`.
    Part,
    /// In the text, inside `<think>`.
    Text,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TemplateTraits {
    pub(super) markup: Markup,
    /// Reads `content` only as a list of parts, as templates of vision models do.
    pub(super) reads_parts: bool,
    /// Removes the text before `</think>` even from the last answer.
    pub(super) cuts_reasoning: bool,
    pub(super) reasoning: ReasoningPlace,
    /// Fails on a call whose `content` is null.
    pub(super) needs_content: bool,
    /// Ignores `tool_calls`, although its model calls tools in the text of its answers.
    pub(super) needs_calls_as_text: bool,
    /// Marks of the reasoning that does not count when turns are located; see [`super::stripped`].
    pub(super) ignored: Option<ReasoningMarks>,
    /// Writes an empty `<think>` block into a last answer that has no reasoning.
    pub(super) adds_empty_thought: bool,
    pub(super) tools: ToolTraits,
    pub(super) turns: TurnTraits,
    /// Whether rows reach the template without being fitted to it, as a resumed run may need.
    pub(super) is_unfitted: bool,
    pub(super) result_order: ResultOrder,
}

/// A template's support for tools; see [`super::tools`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ToolTraits {
    pub(super) reads_tools: bool,
    pub(super) reads_calls: bool,
    /// Knows the role `tool`.
    pub(super) reads_results: bool,
    /// Writes calls only if their `content` is null, as DeepSeek's do.
    pub(super) needs_null: bool,
    /// Has no tags around calls in JSON, as Llama 3's.
    pub(super) is_bare: bool,
    /// Writes one JSON list after `[TOOL_CALLS]`, as Mistral 7B's.
    pub(super) lists_calls: bool,
    /// Takes only ids of nine characters, as Mistral 7B's.
    pub(super) needs_short_ids: bool,
}

/// Orders of messages that a template drops or refuses; see [`super::turns`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TurnTraits {
    pub(super) system: SystemPlace,
    /// Takes a system message only as the first message.
    pub(super) takes_one_system: bool,
    /// Takes one call in a message, as those of Llama 3 and gpt-oss.
    pub(super) takes_one_call: bool,
    /// Takes no two user messages in a row.
    pub(super) alternates: bool,
}

/// Place at which a template writes the system message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SystemPlace {
    /// One that every conversation has.
    #[default]
    Fixed,
    /// A question that is the last message, as in Mistral 7B's.
    ClosingQuestion,
    Nowhere,
}

impl TemplateTraits {
    pub(super) fn floats(self) -> Floats {
        if self.is_unfitted { Floats::Rust } else { Floats::Python }
    }
}
