//! Removal of nulls that column stores add to descriptions of tools and to calls.
//!
//! Arrow and Parquet give every object of a column the keys of all others, with null for those it did not have. Data that
//! was stored there keeps these keys when it is exported as JSON.

use serde_json::{Map, Value};

/// Keys of a JSON schema for which null is a value.
const NULLABLE: [&str; 2] = ["default", "const"];

/// Removes null keys from a description of tools. A null `default` stays if the schema allows null.
pub(crate) fn without_null_padding(value: &Value) -> Value {
    match value {
        Value::Object(object) => {
            let allowed = allows_null(object);
            let meant = |key: &str| allowed && NULLABLE.contains(&key);
            let kept = object.iter().filter(|(key, value)| !value.is_null() || meant(key));
            kept.map(|(key, value)| (key.clone(), without_null_padding(value)))
                .collect::<Map<_, _>>()
                .into()
        }
        Value::Array(items) => items.iter().map(without_null_padding).collect(),
        other => other.clone(),
    }
}

fn allows_null(schema: &Map<String, Value>) -> bool {
    let is_null = |kind: &Value| kind == "null";
    let named =
        |kind: &Value| is_null(kind) || kind.as_array().is_some_and(|k| k.iter().any(is_null));
    let one_of = ["anyOf", "oneOf"].into_iter().filter_map(|key| schema.get(key)?.as_array());
    schema.get("nullable") == Some(&Value::Bool(true))
        || schema.get("type").is_some_and(named)
        || one_of.flatten().any(|option| named(&option["type"]))
}

/// Removes null arguments from calls of functions that have no such parameter.
pub(crate) fn drop_foreign_nulls(message: &mut Map<String, Value>, tools: &Value) {
    let calls = message.get_mut("tool_calls").and_then(Value::as_array_mut);
    for call in calls.into_iter().flatten() {
        let function = match call.get_mut("function") {
            Some(function) => function,
            None => call,
        };
        let described = tools.as_array().into_iter().flatten().map(|tool| &tool["function"]);
        let tool = described.into_iter().find(|tool| tool["name"] == function["name"]);
        let parameters = tool.and_then(|tool| tool["parameters"]["properties"].as_object());
        let arguments = function.get_mut("arguments").and_then(Value::as_object_mut);
        if let (Some(parameters), Some(arguments)) = (parameters, arguments) {
            arguments.retain(|name, value| !value.is_null() || parameters.contains_key(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_padding_nulls_are_removed() {
        let filled = json!([{"name": "f", "strict": null, "parameters": {"properties": {
            "city": {"type": "string", "default": null, "enum": null},
            "unit": {"type": ["string", "null"], "default": null},
            "day": {"anyOf": [{"type": "integer"}, {"type": "null"}], "default": null, "items": null},
            "query": null,
        }}}]);
        let meant = json!([{"name": "f", "parameters": {"properties": {
            "city": {"type": "string"},
            "unit": {"type": ["string", "null"], "default": null},
            "day": {"anyOf": [{"type": "integer"}, {"type": "null"}], "default": null},
        }}}]);
        assert_eq!(without_null_padding(&filled), meant);
    }

    #[test]
    fn a_call_keeps_the_nulls_of_its_own_parameters() {
        let tools = json!([{"type": "function", "function":
            {"name": "f", "parameters": {"properties": {"city": {}, "unit": {}}}}}]);
        let call = |arguments: Value| json!({"role": "assistant", "tool_calls": [{"function": {"name": "f", "arguments": arguments}}]});
        let mut message = call(json!({"city": "Oslo", "unit": null, "query": null}));
        drop_foreign_nulls(message.as_object_mut().unwrap(), &tools);
        assert_eq!(message, call(json!({"city": "Oslo", "unit": null})));
    }
}
