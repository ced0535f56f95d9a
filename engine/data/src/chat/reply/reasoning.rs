//! Reasoning at the start of an answer, between two marks.

use super::held::{Trimmed, partial_mark};

/// Place of an answer in relation to its reasoning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The model may begin with the opening mark.
    Before,
    Inside,
    /// Only white space has followed the closing mark.
    Closed,
    Reply,
}

/// Separates reasoning from the reply. White space around the reasoning is dropped.
#[derive(Debug)]
pub(super) struct ReasoningParser {
    marks: [&'static str; 2],
    stage: Stage,
    /// Text that may begin a mark.
    held: String,
    trimmed: Trimmed,
}

impl ReasoningParser {
    pub(super) fn new(marks: [&'static str; 2], stage: Stage) -> Self {
        Self { marks, stage, held: String::new(), trimmed: Trimmed::default() }
    }

    /// Adds a part, and returns the reasoning and the reply that are now certain.
    pub(super) fn push(&mut self, part: &str, is_last: bool) -> (String, String) {
        let [open, close] = self.marks;
        self.held.push_str(part);
        let mut reasoning = String::new();
        if self.stage == Stage::Before {
            let start = self.held.trim_start();
            if let Some(inside) = start.strip_prefix(open) {
                (self.held, self.stage) = (inside.to_owned(), Stage::Inside);
            } else if is_last || !open.starts_with(start) {
                self.stage = Stage::Reply;
            }
        }
        if self.stage == Stage::Inside {
            let found = self.held.find(close);
            let kept = if is_last { 0 } else { partial_mark(&self.held, close) };
            let end = found.unwrap_or(self.held.len() - kept);
            reasoning = self.trimmed.push(self.held.drain(..end).as_str());
            if found.is_some() {
                self.held.drain(..close.len());
                self.stage = Stage::Closed;
            }
        }
        if self.stage == Stage::Closed {
            self.held = self.held.trim_start().to_owned();
            if !self.held.is_empty() {
                self.stage = Stage::Reply;
            }
        }
        let is_reply = self.stage == Stage::Reply;
        (reasoning, if is_reply { std::mem::take(&mut self.held) } else { String::new() })
    }
}
