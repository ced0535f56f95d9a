//! F1 over the leaves of two JSON values. A leaf is a scalar or an empty list or object, with its
//! path of keys and positions. The parser refuses 128 levels, which bounds the recursion.

use fleetune_spec::calls::is_same_number;
use serde_json::{Deserializer, Value};

use super::overlap::Overlap;

const FENCE: &str = "```";

/// Reads the whole text, or else its first Markdown code block, which need not be closed.
pub(super) fn read(text: &str) -> serde_json::Result<Value> {
    serde_json::from_str(text.trim()).or_else(|error| {
        let Some((_, block)) = text.split_once(FENCE) else { return Err(error) };
        let block = block.trim_start_matches(|c: char| c == '`' || c.is_ascii_alphabetic());
        // A string in the value may hold a fence, so only the parser can find the end.
        let mut values = Deserializer::from_str(block).into_iter();
        let value = values.next().unwrap_or(Err(error))?;
        let rest = block[values.byte_offset()..].trim_start();
        if rest.starts_with(FENCE) { Ok(value) } else { serde_json::from_str(block) }
    })
}

pub(super) fn f1(reply: &Value, reference: &Value) -> f64 {
    let shared = shared_leaves(reply, reference);
    Overlap { reply: leaves(reply), reference: leaves(reference), shared }.f1()
}

fn leaves(value: &Value) -> usize {
    let below = match value {
        Value::Array(items) => items.iter().map(leaves).sum(),
        Value::Object(fields) => fields.values().map(leaves).sum(),
        _ => 0,
    };
    below.max(1)
}

fn shared_leaves(reply: &Value, reference: &Value) -> usize {
    match (reply, reference) {
        (Value::Array(a), Value::Array(b)) if !a.is_empty() => {
            a.iter().zip(b).map(|(a, b)| shared_leaves(a, b)).sum()
        }
        (Value::Object(a), Value::Object(b)) if !a.is_empty() => {
            a.iter().filter_map(|(key, a)| Some(shared_leaves(a, b.get(key)?))).sum()
        }
        (Value::Number(a), Value::Number(b)) => usize::from(is_same_number(a, b)),
        _ => usize::from(reply == reference),
    }
}
