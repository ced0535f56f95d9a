//! Values of swept keys with their types. Views have them as texts.

use serde_json::Value;

/// Returns the value whose text a view has. `in_recipe` is the key's value in the job's recipe, which
/// tells the text `8` from the number.
pub(crate) fn typed_value(text: &str, in_recipe: &Value) -> Value {
    match in_recipe.as_str() {
        Some(written) if written == text => text.into(),
        _ => serde_json::from_str(text).unwrap_or_else(|_| match in_recipe {
            Value::Null => text.into(),
            // `--set` takes YAML.
            _ => in_recipe.clone(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_gets_its_type_back() {
        for value in [json!(8), json!(1e-5), json!(true), json!(["q_proj"]), json!("a\nb")] {
            assert_eq!(typed_value(&value.to_string(), &Value::Null), value);
        }
        assert_eq!(typed_value("cosine", &Value::Null), "cosine");
        assert_eq!(typed_value("3090", &json!("3090")), "3090");
    }
}
