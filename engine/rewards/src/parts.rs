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
