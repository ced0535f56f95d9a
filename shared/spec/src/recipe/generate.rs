//! Settings of `task: generate`, which answers a data set and trains nothing.

use serde_json::{Map, Value};

use super::Recipe;

/// Returns the JSON Schema of OpenAI's `response_format`; `None` for free text.
///
/// # Errors
/// A description of the expected value.
pub fn response_schema(format: &Value) -> Result<Option<Map<String, Value>>, &'static str> {
    match (format["type"].as_str(), format["json_schema"]["schema"].as_object()) {
        (Some("text"), _) => Ok(None),
        (Some("json_object"), _) => Ok(Some(Map::from_iter([("type".into(), "object".into())]))),
        (Some("json_schema"), Some(schema)) => Ok(Some(schema.clone())),
        _ => Err("the `type` text, json_object, or json_schema with `json_schema.schema`"),
    }
}

impl Recipe {
    /// Returns the `response_format`, unless answers are free text.
    #[must_use]
    pub fn json_response_format(&self) -> Option<&Map<String, Value>> {
        let format = self.keys().response_format.as_ref()?;
        (format.get("type")? != "text").then_some(format)
    }
}
