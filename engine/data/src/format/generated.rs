//! Rows whose answer a model has written, as those of `task: generate`.

use serde_json::{Map, Value};

use super::sample::Sample;

/// End of a generated answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    Whole,
    /// It reached the limit of its tokens.
    CutInText,
    /// It reached that limit in its reasoning or in a call.
    CutBeforeText,
}

impl Ending {
    /// Returns the end of a row's answer; `None` unless that is generated.
    pub(super) fn of(row: &Map<String, Value>) -> Option<Self> {
        let text = |name| row.get(name)?.as_str();
        Some(match (text("finish_reason")?, text("completion")?.trim()) {
            ("length", "") => Self::CutBeforeText,
            ("length", _) => Self::CutInText,
            _ => Self::Whole,
        })
    }
}

/// Returns whether a column of a generated row describes its answer, or is a part of its `sample`.
pub(super) fn is_covered(name: &str, cell: &Value, sample: &Sample) -> bool {
    let has = |text: &str| match sample {
        Sample::Chat { conversation, .. } => {
            let parts = conversation.messages.iter().flat_map(|it| it.value.values());
            parts.filter_map(Value::as_str).any(|part| part.contains(text))
        }
        Sample::Text { prompt, .. } | Sample::Literal { prompt, .. } => prompt.contains(text),
        _ => false,
    };
    matches!(name, "finish_reason" | "reward" | "rewards") || cell.as_str().is_some_and(has)
}
