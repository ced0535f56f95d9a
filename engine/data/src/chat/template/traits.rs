//! Differences between templates that decide how messages are passed and how turns are located.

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
}
