//! Differences between templates that decide how messages are passed and how turns are located.

use super::floats::Floats;
use super::markup::{Markup, ReasoningMarks};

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
    /// Renders rows as the releases up to db33312 did, for their checkpoints.
    pub(super) is_released: bool,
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
}

impl TemplateTraits {
    pub(super) fn floats(self) -> Floats {
        if self.is_released { Floats::Released } else { Floats::Python }
    }
}
