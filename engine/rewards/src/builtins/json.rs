//! Answers that are JSON, and JSON Schemas for them.

use jsonschema::Validator;
use serde_json::Value;

/// Compiles a schema of the draft that its `$schema` names, by default 2020-12. A `$ref` to a file
/// or a URL is an error.
pub(super) fn compile(schema: &Value) -> Result<Validator, String> {
    let options = jsonschema::options().offline().should_validate_formats(true);
    options
        .build(schema)
        .map_err(|error| format!("invalid JSON Schema at `#{}`: {error}", error.instance_path()))
}

/// Returns 1 for JSON that satisfies the schema, `partial` for other JSON, and 0 for other text.
pub(super) fn score(text: &str, schema: Option<&Validator>, partial: f64) -> f64 {
    match serde_json::from_str::<Value>(text.trim()) {
        Ok(value) if schema.is_none_or(|schema| schema.is_valid(&value)) => 1.0,
        Ok(_) => partial,
        Err(_) => 0.0,
    }
}
