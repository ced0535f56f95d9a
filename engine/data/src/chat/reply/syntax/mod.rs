//! Readers of the text between the marks of calls, one for each notation. They return `None` for anything but valid
//! calls of known functions.

mod gemma;
mod python;
mod xml;

use std::borrow::Cow;

use serde_json::{Map, Value};

use super::ToolCall;
use crate::chat::reply::function::{Function, any_other, find};
use crate::chat::template::{CallSyntax, functions};

/// Reads calls in the notation `syntax`. JSON is valid in every notation.
pub(super) fn calls(
    syntax: CallSyntax,
    text: &str,
    functions: &[Function],
) -> Option<Vec<ToolCall>> {
    let text = text.trim();
    let calls = match syntax {
        CallSyntax::Xml => xml::calls(text, functions),
        CallSyntax::Gemma => gemma::call(text, functions).map(|call| vec![call]),
        CallSyntax::Lfm | CallSyntax::Olmo => python::calls(text, functions),
        CallSyntax::Json | CallSyntax::Mistral | CallSyntax::Harmony => None,
    };
    let calls = calls.or_else(|| json_calls(&serde_json::from_str(text).ok()?, functions));
    calls.filter(|calls| !calls.is_empty())
}

/// Reads the calls that a row spells out. A plain name need not be among its `tools`.
pub(crate) fn calls_in(syntax: CallSyntax, text: &str, tools: &Value) -> Option<Vec<ToolCall>> {
    let known = functions(tools).filter_map(Function::of);
    calls(syntax, text, &Vec::from_iter(known.chain([any_other()])))
}

/// Reads `{"name": …, "arguments": …}`, or a list of these that is not empty.
pub(super) fn json_calls(value: &Value, functions: &[Function]) -> Option<Vec<ToolCall>> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let calls: Option<Vec<_>> = items.iter().map(|item| json_call(item, functions)).collect();
    calls.filter(|calls| !calls.is_empty())
}

/// Reads `{"name": …, "arguments": …}`.
pub(super) fn json_call(value: &Value, functions: &[Function]) -> Option<ToolCall> {
    let function = find(functions, value["name"].as_str()?)?;
    let arguments = match value.get("arguments").or(value.get("parameters"))? {
        Value::String(text) => serde_json::from_str(text).ok()?,
        other => other.as_object()?.clone(),
    };
    Some(call(&function, arguments))
}

pub(super) fn call(function: &Function, arguments: Map<String, Value>) -> ToolCall {
    ToolCall { name: function.name.clone(), arguments: Value::from(arguments).to_string() }
}

/// Returns the function whose name and then `sign` begin a text, and the text after them.
pub(super) fn named<'f, 't>(
    text: &'t str,
    sign: &str,
    functions: &'f [Function],
) -> Option<(Cow<'f, Function>, &'t str)> {
    // The name of a known function can contain the sign.
    let mut ends = text.match_indices(sign).map(|(at, _)| at);
    ends.find_map(|at| Some((find(functions, &text[..at])?, &text[at + sign.len()..])))
}

/// Returns the text after white space and `sign`.
fn after<'t>(text: &'t str, sign: &str) -> Option<&'t str> {
    text.trim_start().strip_prefix(sign)
}

/// Reads items with commas between them up to `close`, and returns the text after it. `item` returns the text after its item.
fn items<'t>(
    mut text: &'t str,
    close: &str,
    mut item: impl FnMut(&'t str) -> Option<&'t str>,
) -> Option<&'t str> {
    loop {
        if let Some(rest) = after(text, close) {
            return Some(rest);
        }
        let rest = item(text.trim_start())?;
        text = after(rest, ",").or_else(|| after(rest, close).map(|_| rest))?;
    }
}
