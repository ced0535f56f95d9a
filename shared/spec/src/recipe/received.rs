//! Checks of recipes received over the network. Their sender does not own the machine that runs
//! them.

use serde_json::Value;

use super::keys::Fact;
use super::secrets::hide_value;
use super::{Recipe, RecipeError, RecipeKeys};

impl Recipe {
    /// Refuses values that are unsafe in a received recipe: programs, paths of files on the machine
    /// that runs it, and control characters, which can manipulate terminals.
    ///
    /// # Errors
    /// [`RecipeError::Value`] with the key.
    pub fn check_received(&self) -> Result<(), RecipeError> {
        self.keys.check_received()
    }
}

impl RecipeKeys {
    /// Refuses the same values as [`Recipe::check_received`], also within its `sweep`.
    ///
    /// # Errors
    /// [`RecipeError::Value`] with the key.
    pub fn check_received(&self) -> Result<(), RecipeError> {
        let refuse = |key: &str, value: &Value, expected: &str| {
            let (key, expected) = (key.to_owned(), expected.to_owned());
            let mut found = value.clone();
            hide_value(&key, &mut found);
            Err(RecipeError::Value { key, found: found.to_string(), expected })
        };
        self.notify_url()?;
        let Ok(Value::Object(keys)) = serde_json::to_value(self) else { return Ok(()) };
        for (key, value) in &keys {
            if Fact::Opened.holds_for(key) {
                let expected =
                    "it to be left out in a job: the template is uploaded with the model folder";
                return refuse(key, value, expected);
            }
            if has_control(value) {
                return refuse(key, value, "text without control characters");
            }
        }
        Ok(())
    }
}

/// Returns whether any text in a value has control characters other than line ends and tabs.
fn has_control(value: &Value) -> bool {
    let bad = |text: &str| text.chars().any(|c| c.is_control() && !matches!(c, '\n' | '\t'));
    match value {
        Value::String(text) => bad(text),
        Value::Array(values) => values.iter().any(has_control),
        Value::Object(map) => map.iter().any(|(key, value)| bad(key) || has_control(value)),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::keys::Key;
    use super::super::schema;
    use super::*;

    fn received(extra: &str) -> Result<(), RecipeError> {
        let recipe = format!("model_name_or_path: base\ndataset_name: rows.jsonl\n{extra}");
        Recipe::read(&recipe).unwrap().check_received()
    }

    #[test]
    fn a_path_that_a_trainer_would_open_is_refused() {
        assert_eq!(received("r: 8"), Ok(()));
        let error = received("chat_template_path: /etc/shadow").unwrap_err().to_string();
        assert!(
            error.contains("`chat_template_path` is \"/etc/shadow\", expected it to be left out"),
            "{error}"
        );
    }

    #[test]
    fn control_characters_are_refused_in_keys_and_values() {
        for text in [r#"dataset_text_field: "a\e[2J""#, r#"rank_pattern: {"\eq_proj": 4}"#] {
            let error = received(text).unwrap_err().to_string();
            assert!(error.contains("text without control characters"), "{error}");
        }
        assert_eq!(received("target_modules: |\n  .*q_proj\n"), Ok(()));
    }

    /// Returns whether a value of this schema can contain free text.
    fn holds_text(schema: &Value, root: &Value) -> bool {
        let Some(map) = schema.as_object() else { return schema == &Value::Bool(true) };
        if let Some(name) = map.get("$ref").and_then(|r| r.as_str()?.rsplit('/').next()) {
            return holds_text(&root["$defs"][name], root);
        }
        if map.contains_key("enum") || map.contains_key("const") {
            return false;
        }
        let is_text = match map.get("type") {
            Some(Value::Array(types)) => types.iter().any(|t| t == "string"),
            Some(one) => one == "string",
            None => false,
        };
        let listed = |key: &str| map.get(key).and_then(Value::as_array).into_iter().flatten();
        let choices = ["anyOf", "oneOf", "allOf"].into_iter().flat_map(listed);
        let members = map.get("properties").and_then(Value::as_object).into_iter().flatten();
        let parts = choices.chain(map.get("items")).chain(members.map(|(_, member)| member));
        // The keys of a map are free text.
        let is_map =
            map.get("additionalProperties").is_some_and(|more| more != &Value::Bool(false));
        is_text || is_map || parts.into_iter().any(|part| holds_text(part, root))
    }

    /// A new key with free text needs `Path` or `Text` in its row.
    #[test]
    fn every_key_with_free_text_is_known_to_be_opened_or_not() {
        let schema = schema();
        let keys = schema["properties"].as_object().unwrap().iter();
        let mut found: Vec<_> = keys
            .filter(|(_, key)| holds_text(key, &schema))
            .map(|(name, _)| name.as_str())
            .collect();
        let mut known: Vec<_> =
            Key::with(Fact::Path).chain(Key::with(Fact::Text)).map(Key::name).collect();
        found.sort_unstable();
        known.sort_unstable();
        assert_eq!(found, known);
    }
}
