//! `<function=NAME><parameter=KEY>VALUE</parameter></function>`, with line breaks between the parts. Texts have no
//! quotation marks, so only the function's schema tells the text `12` from the number.

use fleetune_data::parse_literal;
use serde_json::{Map, Value};

use super::{ToolCall, after, call, named};
use crate::request::Function;

const PARAMETER: [&str; 2] = ["<parameter=", "</parameter>"];
const FUNCTION: [&str; 2] = ["<function=", "</function>"];
/// Most schemas that are followed for one value, because references can form a cycle.
const SCHEMAS_MAX: usize = 64;

pub(super) fn calls(mut text: &str, functions: &[Function]) -> Option<Vec<ToolCall>> {
    let mut calls = Vec::new();
    while !text.is_empty() {
        let (function, mut rest) = named(after(text, FUNCTION[0])?, ">", functions)?;
        let mut arguments = Map::new();
        while let Some(parameter) = after(rest, PARAMETER[0]) {
            let (key, inside) = parameter.split_once('>')?;
            let goes_on = |at: &usize| {
                let next = &inside[at + PARAMETER[1].len()..];
                after(next, PARAMETER[0]).or(after(next, FUNCTION[1])).is_some()
            };
            let end = inside.match_indices(PARAMETER[1]).map(|(at, _)| at).find(goes_on)?;
            let written = inside[..end].strip_prefix('\n').unwrap_or(&inside[..end]);
            let written = written.strip_suffix('\n').unwrap_or(written);
            arguments.insert(key.into(), value(written, &types(function, key)));
            rest = &inside[end + PARAMETER[1].len()..];
        }
        calls.push(call(function, arguments));
        text = after(rest, FUNCTION[1])?;
    }
    Some(calls)
}

/// Returns whether a function's parameter can be a text.
pub(crate) fn is_text(function: &Function, key: &str) -> bool {
    types(function, key).contains(&"string")
}

/// Reads a value as JSON or as Python prints it, unless the schema asks for a text.
fn value(written: &str, types: &[&str]) -> Value {
    let fits = |value: &Value| {
        let kind = type_of(value);
        let is_named = types.contains(&kind) || (kind == "integer" && types.contains(&"number"));
        !types.contains(&"string") || (kind != "string" && is_named)
    };
    parse_literal(written).ok().filter(fits).unwrap_or_else(|| written.into())
}

fn type_of(value: &Value) -> &str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Returns the types that the schema of a parameter names, also in its alternatives and references.
fn types<'f>(function: &'f Function, key: &str) -> Vec<&'f str> {
    let root = &function.parameters;
    let list = |value: &'f Value| value.as_array().into_iter().flatten();
    let referred = |schema: &Value| {
        let (first, rest) = schema["$ref"].as_str()?.strip_prefix("#/")?.split_once('/')?;
        root.get(first)?.pointer(&format!("/{rest}"))
    };
    let mut schemas = Vec::from_iter(root.get("properties").and_then(|all| all.get(key)));
    let mut types = Vec::new();
    for _ in 0..SCHEMAS_MAX {
        let Some(schema) = schemas.pop() else { break };
        types.extend(list(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str));
        types.extend(list(&schema["enum"]).chain(schema.get("const")).map(type_of));
        schemas.extend(["anyOf", "oneOf", "allOf"].iter().flat_map(|key| list(&schema[key])));
        schemas.extend(referred(schema));
    }
    types
}
