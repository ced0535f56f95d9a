//! The parts of an answer.

/// Parts of an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplyParts {
    pub reasoning: String,
    pub content: String,
    pub calls: Vec<ToolCall>,
}

impl ReplyParts {
    pub(super) fn append(&mut self, later: &Self) {
        self.reasoning += &later.reasoning;
        self.content += &later.content;
        self.calls.extend_from_slice(&later.calls);
    }
}

/// Call of a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToolCall {
    pub name: String,
    /// A JSON object as text.
    pub arguments: String,
}
