//! The parts of an answer.

/// Parts of an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    pub reasoning: String,
    pub content: String,
    pub calls: Vec<ToolCall>,
}

/// Call of a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToolCall {
    pub name: String,
    /// A JSON object as text.
    pub arguments: String,
}
