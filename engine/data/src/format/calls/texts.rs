//! Calls and results that a message spells out in its text.

use serde_json::{Value, json};

use super::{call, schemas};
use crate::chat::conversation::THINK;
use crate::chat::reply::calls_in;
use crate::chat::template::{CallSyntax, RESULT, json_answer};
use crate::literal::{parse_literal, split_literal};
use crate::values::abbreviate;

const GLAIVE_CALL: &str = "<functioncall>";

/// Notation that the system prompt of a row asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notation {
    /// `<tool_call>{"name": …}</tool_call>` of Hermes. It also counts if the prompt asks for none.
    Tags,
    /// The same, for tools whose list cannot be read.
    Unlisted,
    /// `[f(a=1), g()]` of ToolACE.
    PythonList,
    /// `<functioncall> {"name": …, "arguments": '{…}'}`.
    Glaive,
}

/// Text of a message without its calls, and these.
pub(super) type Split = (String, Vec<Value>);

/// Skips white space, and the line breaks that some rows of Hermes spell as `\n`.
pub(super) fn after_gap(mut text: &str) -> &str {
    while let Some(rest) = text.trim_start().strip_prefix("\\n") {
        text = rest;
    }
    text.trim_start()
}

/// Splits a text after its reasoning, in which a call is only considered.
fn after_thought(text: &str) -> (&str, &str) {
    // An argument may spell the mark that ends reasoning.
    let is_thought = |thought: &str| {
        let start = thought.trim_start();
        start.starts_with(THINK[0]) || !(start.starts_with(['{', '[']) || looks_like_calls(thought))
    };
    let end = text.find(THINK[1]).filter(|at| is_thought(&text[..*at]));
    text.split_at(end.map_or(0, |at| at + THINK[1].len()))
}

fn is_python_list(text: &str) -> bool {
    text.trim().starts_with('[') && text.trim().ends_with(")]")
}

/// Returns whether a text may have calls in the notation of Hermes, ToolACE or glaive.
#[must_use]
pub fn looks_like_calls(text: &str) -> bool {
    is_python_list(text)
        || [CallSyntax::Json.pair()[0], GLAIVE_CALL].iter().any(|it| text.contains(it))
}

/// Takes the calls of `tools` out of an answer; `None` if nothing in it looks like a call. An error continues the words
/// "a call".
pub(super) fn calls_of_answer(
    text: &str,
    notation: Notation,
    tools: &Value,
) -> Result<Option<Split>, String> {
    let (thought, reply) = after_thought(text);
    let (words, calls) = match notation {
        Notation::Unlisted if reply.contains(CallSyntax::Json.pair()[0]) => {
            return Err("to tools whose list in the system prompt cannot be read".into());
        }
        _ if reply.contains(CallSyntax::Json.pair()[0]) => tagged(reply, tools)?,
        Notation::PythonList if is_python_list(reply) => {
            (String::new(), of_syntax(CallSyntax::Lfm, reply, tools)?)
        }
        Notation::Glaive if reply.contains(GLAIVE_CALL) => of_glaive(reply)?,
        _ => return Ok(None),
    };
    Ok(Some(([thought, &words].concat().trim().into(), calls)))
}

/// Reads the text of a message whose role says that it has calls. As in LLaMA-Factory, reasoning may precede them.
pub(super) fn calls_of_turn(text: &str, tools: &Value) -> Result<Split, String> {
    let (thought, reply) = after_thought(text);
    match calls_of_answer(text, Notation::Tags, tools) {
        Ok(None) | Err(_) if reply.trim_start().starts_with(['{', '[']) => {
            Ok((thought.trim().into(), call::all_of(reply.into())?))
        }
        found => {
            found?.ok_or_else(|| format!("that is not valid JSON: {}", abbreviate(&text.into())))
        }
    }
}

fn tagged(mut text: &str, tools: &Value) -> Result<Split, String> {
    let [open, close] = CallSyntax::Json.pair();
    let (mut words, mut calls) = (String::new(), Vec::new());
    while let Some((before, inside)) = text.split_once(open) {
        words.push_str(if after_gap(before).is_empty() { "" } else { before });
        // A string in the arguments may spell the closing tag, so only the parser finds the end.
        let closed = split_literal(after_gap(inside)).and_then(|(value, after)| {
            let after = after_gap(after);
            Some((value, after.strip_prefix(close).or_else(|| after.is_empty().then_some(""))?))
        });
        text = if let Some((value, after)) = closed {
            calls.extend(call::all_of(with_outer_name(value, tools))?);
            after
        } else {
            let (inside, after) = inside.split_once(close).unwrap_or((inside, ""));
            calls.extend(of_syntax(CallSyntax::Xml, inside, tools)?);
            after
        };
    }
    words.push_str(if after_gap(text).is_empty() { "" } else { text });
    Ok((words, calls))
}

/// Mends the rows of Hermes whose calls have the name of one of their `tools` among the arguments.
fn with_outer_name(mut call: Value, tools: &Value) -> Value {
    let is_tool = |name: &Value| {
        name.is_string()
            && schemas::listed(tools).iter().flatten().any(|it| schemas::name_of(it) == name)
    };
    if call["name"].is_null()
        && is_tool(&call["arguments"]["name"])
        && let Some(name) = call["arguments"].as_object_mut().and_then(|it| it.shift_remove("name"))
    {
        call["name"] = name;
    }
    call
}

/// Reads calls in the notation of a model.
fn of_syntax(syntax: CallSyntax, text: &str, tools: &Value) -> Result<Vec<Value>, String> {
    let tools = schemas::listed(tools).unwrap_or_default();
    let calls = calls_in(syntax, text, &tools.into());
    let calls =
        calls.ok_or_else(|| format!("that cannot be read: {}", abbreviate(&text.trim().into())))?;
    calls
        .into_iter()
        .map(|it| call::standard(json!({"name": it.name, "arguments": it.arguments})))
        .collect()
}

fn of_glaive(text: &str) -> Result<Split, String> {
    let mut parts = text.split(GLAIVE_CALL);
    let words = parts.next().unwrap_or_default().to_owned();
    // The arguments are JSON between single quotation marks, with those inside them escaped or not.
    let unquoted = |text: &str| {
        let (head, rest) = text.split_once("'{")?;
        let (arguments, tail) = rest.rsplit_once("}'")?;
        let whole = format!("{head}{{{}}}{tail}", arguments.replace("\\'", "'"));
        serde_json::from_str::<Value>(&whole).ok()
    };
    let read = |text: &str| call::standard(unquoted(text).unwrap_or_else(|| text.into()));
    Ok((words, parts.map(read).collect::<Result<_, _>>()?))
}

/// Result of a call, with the name of its function if the text has that.
pub(super) type NamedResult = (Option<Value>, Value);

/// Returns the results in the text of a message; `None` if it is one result as it stands.
pub(super) fn results(text: &str, notation: Notation) -> Option<Vec<NamedResult>> {
    if notation == Notation::PythonList
        && let Ok(Value::Array(all)) = parse_literal(text)
        && !all.is_empty()
    {
        return all.iter().map(|it| named_result(it, "results")).collect();
    }
    let [open, close] = RESULT;
    let (mut rest, mut all) = (after_gap(text).strip_prefix(open)?, Vec::new());
    loop {
        // A result may spell the closing tag too.
        let mut ends = rest
            .match_indices(close)
            .map(|(at, _)| (&rest[..at], after_gap(&rest[at + close.len()..])));
        let (inside, after) =
            ends.find(|(_, after)| after.is_empty() || after.starts_with(open))?;
        let inside = after_gap(inside).trim_end().trim_end_matches("\\n");
        let named = parse_literal(inside).ok().and_then(|it| named_result(&it, "content"));
        all.push(named.unwrap_or_else(|| (None, inside.into())));
        match after.strip_prefix(open) {
            Some(next) => rest = next,
            None => return Some(all),
        }
    }
}

/// Reads `{"name": …, KEY: …}`.
fn named_result(result: &Value, key: &str) -> Option<NamedResult> {
    let fields = result.as_object().filter(|it| it.len() == 2)?;
    let name = fields.get("name").filter(|it| it.is_string())?;
    Some((Some(name.clone()), text_of_result(fields.get(key)?.clone())))
}

/// Returns a text as it is, and any other result as JSON text.
pub(super) fn text_of_result(result: Value) -> Value {
    if result.is_string() { result } else { json_answer(result) }
}
