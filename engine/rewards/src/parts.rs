//! Parts of an answer under the names that expressions, programs and servers know.

use fleetune_spec::RewardInput;
use serde_json::Value;

type Part = (&'static str, fn(&RewardInput) -> Value);

pub(crate) const PARTS: [Part; 4] = [
    ("completion_reply", |answer| answer.reply().into()),
    ("completion_reasoning", |answer| answer.reasoning().into()),
    ("completion_tool_calls", |answer| answer.tool_calls().into()),
    ("completion_raw", |answer| answer.raw().into()),
];

/// Returns the text that built-in rewards judge: the reply, with its calls as the model wrote them.
pub(crate) fn judged(answer: &RewardInput) -> &str {
    if answer.tool_calls().is_empty() {
        return answer.reply();
    }
    answer.completion.split_once("</think>").map_or(&answer.completion, |(_, it)| it.trim_start())
}
