//! References of a JSON Schema, and the schema of one property apart from its function.

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use crate::schema_options::OPTIONS;

pub(crate) const DEFINITIONS: [&str; 2] = ["$defs", "definitions"];
/// Most properties of a function that are compiled one by one.
pub(crate) const SEPARATE_PROPERTIES_MAX: usize = 256;

/// Returns the target of each `$ref`, at any depth.
pub(crate) fn references(schema: &Value) -> Vec<&str> {
    let (mut targets, mut pending) = (Vec::new(), vec![schema]);
    while let Some(value) = pending.pop() {
        targets.extend(value["$ref"].as_str());
        match value {
            Value::Object(fields) => pending.extend(fields.values()),
            Value::Array(items) => pending.extend(items),
            _ => {}
        }
    }
    targets
}

/// Returns the schema of a property with the options of `parameters`, and those of its definitions
/// that the property reaches.
pub(crate) fn standalone(
    property: &Map<String, Value>,
    parameters: &Map<String, Value>,
) -> Map<String, Value> {
    let copy = |key: &str| Some((key.to_owned(), parameters.get(key)?.clone()));
    let mut schema = property.clone();
    match reachable_definitions(&property.clone().into(), parameters) {
        Some(definitions) => schema.extend(definitions),
        None => schema.extend(DEFINITIONS.into_iter().filter_map(copy)),
    }
    schema.extend(copy(OPTIONS));
    schema
}

/// Returns `None` if a reference is no pointer into a definition of `root`.
fn reachable_definitions(schema: &Value, root: &Map<String, Value>) -> Option<Map<String, Value>> {
    let (mut reached, mut pending) = (Map::new(), references(schema));
    while let Some(target) = pending.pop() {
        let pointer = percent_decode_str(target.strip_prefix("#/")?).decode_utf8().ok()?;
        let mut segments = pointer.split('/');
        let keyword = segments.next().filter(|keyword| DEFINITIONS.contains(keyword))?;
        let name = segments.next()?.replace("~1", "/").replace("~0", "~");
        let definition = root.get(keyword)?.get(&name)?;
        let copies = reached.entry(keyword).or_insert(Value::Null);
        if copies.get(&name).is_none() {
            copies[&name] = definition.clone();
            pending.extend(references(definition));
        }
    }
    Some(reached)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_property_gets_the_definitions_that_it_reaches() {
        let parameters = json!({"$defs": {
            "a": {"items": {"$ref": "#/$defs/b~1%C3%A9"}},
            "b/é": {"items": {"$ref": "#/$defs/a"}},
            "c": {"$anchor": "last"},
        }});
        for (target, expected) in [
            ("#/$defs/c", &["c"][..]),
            ("#/$defs/a/items", &["a", "b/é"]),
            ("#last", &["a", "b/é", "c"]),
        ] {
            let property = json!({"$ref": target});
            let schema = standalone(property.as_object().unwrap(), parameters.as_object().unwrap());
            assert_eq!(Vec::from_iter(schema["$defs"].as_object().unwrap().keys()), expected);
        }
    }
}
