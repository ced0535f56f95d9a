//! Schemas of tools in other forms than OpenAI's: Anthropic's, xLAM's, and those with the types of Python.

use fleetune_spec::calls::function_of;
use serde_json::{Value, json};

use super::{Object, TOOLS, is_empty, take};
use crate::literal::parse_literal;

/// Returns whether a cell lists a tool.
pub(crate) fn has_any(cell: &Value) -> bool {
    !is_empty(cell) && cell.as_str().is_none_or(|text| !["[]", "null"].contains(&text.trim()))
}

/// Returns the tools of a cell. The reader of conversations reports one that is no list of objects.
pub(super) fn listed(cell: &Value) -> Option<Vec<Value>> {
    let parsed =
        |value: &Value| value.as_str().map_or(Some(value.clone()), |it| parse_literal(it).ok());
    let tools = match parsed(cell)? {
        Value::Array(items) => items.iter().map(parsed).collect::<Option<Vec<_>>>()?,
        one => vec![one],
    };
    tools.iter().all(Value::is_object).then_some(tools)
}

pub(super) fn name_of(tool: &Value) -> &Value {
    &function_of(tool)["name"]
}

/// Moves the column `functions` of OpenAI's earlier format into the tools. Returns whether the row gained a tool.
pub(super) fn take_functions(row: &mut Object) -> bool {
    let functions = row.get("functions").and_then(listed);
    let Some(functions) = functions.filter(|all| all.iter().all(|it| name_of(it).is_string()))
    else {
        return false;
    };
    row.shift_remove("functions");
    add(row, functions)
}

/// Adds the `schemas` whose names the tools of a row lack, and returns whether there were any.
pub(super) fn add(row: &mut Object, mut schemas: Vec<Value>) -> bool {
    let Some(mut tools) = row.get(TOOLS).filter(|it| has_any(it)).map_or(Some(Vec::new()), listed)
    else {
        return false;
    };
    schemas.retain(|new| tools.iter().all(|it| name_of(it) != name_of(new)));
    if schemas.is_empty() {
        return false;
    }
    tools.extend(schemas);
    row.insert(TOOLS.into(), tools.into());
    true
}

/// Gives the tools of a row OpenAI's form, and returns whether any lacked it.
pub(super) fn mend(row: &mut Object) -> bool {
    let Some(mut tools) = row.get(TOOLS).and_then(listed) else { return false };
    let mut has_changed = false;
    for tool in &mut tools {
        let function = if tool["function"].is_object() { &mut tool["function"] } else { tool };
        has_changed |= function.as_object_mut().is_some_and(mend_function);
    }
    if has_changed {
        row.insert(TOOLS.into(), tools.into());
    }
    has_changed
}

fn mend_function(function: &mut Object) -> bool {
    // The flat tools of OpenAI's responses have the envelope's `type`.
    let mut has_changed = function.contains_key("name") && take(function, "type").is_some();
    if let Some(schema) = take(function, "input_schema") {
        function.shift_remove("cache_control");
        function.insert("parameters".into(), schema);
        has_changed = true;
    }
    let Some(Value::Object(parameters)) = function.get_mut("parameters") else {
        return has_changed;
    };
    if parameters.get("type").is_some_and(|it| it == "dict") {
        mend_types(parameters);
    } else if is_of_xlam(parameters) {
        *parameters = of_xlam(std::mem::take(parameters));
    } else {
        return has_changed;
    }
    true
}

/// Returns whether `parameters` has the arguments themselves as its keys, and not those of a JSON Schema.
fn is_of_xlam(parameters: &Object) -> bool {
    let mut given = parameters.values().filter(|it| !it.is_null()).peekable();
    given.peek().is_some() && given.all(|it| it["type"].is_string())
}

/// Reads `{"NAME": {"description": …, "type": "int, optional", "default": …}}`.
fn of_xlam(arguments: Object) -> Object {
    let (mut properties, mut required) = (Object::new(), Vec::new());
    for (name, argument) in arguments {
        let Value::Object(mut argument) = argument else { continue };
        let hint = take(&mut argument, "type").unwrap_or_default();
        let hint = hint.as_str().unwrap_or_default();
        let is_required = argument.get("required").and_then(Value::as_bool);
        argument.retain(|key, value| key != "required" || !value.is_boolean());
        if is_required.unwrap_or(!hint.to_lowercase().contains("optional")) {
            required.push(name.clone());
        }
        let mut schema = schema_of_hint(hint);
        schema.extend(argument);
        properties.insert(name, schema.into());
    }
    let mut schema = Object::from_iter([
        ("type".into(), json!("object")),
        ("properties".into(), properties.into()),
    ]);
    schema.extend((!required.is_empty()).then(|| ("required".to_owned(), required.into())));
    schema
}

/// Returns the schema of a Python type such as `List[int], optional`, down to the items of its first list.
fn schema_of_hint(hint: &str) -> Object {
    let is_sign = |it: char| !it.is_alphanumeric();
    let types = hint.split(is_sign).filter(|it| !["", "Optional", "Union"].contains(it));
    let types = Vec::from_iter(types.map(json_type));
    let first = |types: &[&'static str]| match types {
        ["integer", "number", ..] => Some("number"),
        _ => types.first().copied(),
    };
    let kind = first(&types).unwrap_or("string");
    let mut schema = Object::from_iter([("type".to_owned(), kind.into())]);
    if kind == "array"
        && hint.contains('[')
        && let Some(items) = first(&types[1..])
    {
        schema.insert("items".into(), json!({"type": items}));
    }
    schema
}

/// Replaces the types of BFCL and ToolACE, such as `dict` and `float`, by those of JSON Schema.
fn mend_types(schema: &mut Object) {
    for (key, value) in schema {
        match (key.as_str(), value) {
            ("type", Value::String(kind)) => *kind = json_type(kind).into(),
            ("items", Value::Object(items)) => mend_types(items),
            ("properties", Value::Object(all)) => {
                all.values_mut().filter_map(Value::as_object_mut).for_each(mend_types);
            }
            _ => {}
        }
    }
}

/// Returns the JSON type of a name. As in BFCL, a value of any other type is given as text.
fn json_type(name: &str) -> &'static str {
    match name.to_lowercase().as_str() {
        "int" | "integer" | "long" => "integer",
        "float" | "double" | "number" => "number",
        "bool" | "boolean" => "boolean",
        "list" | "tuple" | "set" | "array" | "arraylist" => "array",
        "dict" | "object" | "hashmap" => "object",
        "null" => "null",
        _ => "string",
    }
}
