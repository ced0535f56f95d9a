//! Second reading of YAML, which restores the spelling of values such as `007` and `1.10`.

use std::fmt;

use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// Test of whether a number or truth value stands for text, given the keys that lead to it.
type IsText<'a> = &'a dyn Fn(&[&str], &Value) -> bool;

/// Replaces those parts of `value` that stand for text by their spelling in `yaml`.
pub(super) fn restore(
    value: &mut Value,
    yaml: &str,
    is_text: IsText<'_>,
) -> Result<(), serde_saphyr::Error> {
    if !has_text(value, &[], is_text) {
        return Ok(());
    }
    let whole = Part { value, path: &[], is_text };
    serde_saphyr::with_deserializer_from_str_with_options(yaml, crate::yaml::options(), |from| {
        whole.deserialize(from)
    })
}

fn has_text(value: &Value, path: &[&str], is_text: IsText<'_>) -> bool {
    match value {
        Value::Null | Value::String(_) => false,
        Value::Bool(_) | Value::Number(_) => is_text(path, value),
        Value::Array(items) => items.iter().any(|item| has_text(item, path, is_text)),
        Value::Object(keys) => keys
            .iter()
            .any(|(key, value)| has_text(value, &[path, &[key.as_str()]].concat(), is_text)),
    }
}

/// Part of the first reading, which tells the parser what comes next.
struct Part<'a> {
    value: &'a mut Value,
    path: &'a [&'a str],
    is_text: IsText<'a>,
}

impl<'de> DeserializeSeed<'de> for Part<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        if !has_text(self.value, self.path, self.is_text) {
            return IgnoredAny::deserialize(from).map(drop);
        }
        match self.value {
            Value::Array(_) | Value::Object(_) => from.deserialize_any(self),
            _ => String::deserialize(from).map(|text| *self.value = text.into()),
        }
    }
}

impl<'de> Visitor<'de> for Part<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list, or keys and values")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        for value in self.value.as_array_mut().into_iter().flatten() {
            items.next_element_seed(Part { value, path: self.path, is_text: self.is_text })?;
        }
        items.next_element::<IgnoredAny>().map(drop)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut keys: A) -> Result<(), A::Error> {
        while let Some(key) = keys.next_key::<String>()? {
            let path = &[self.path, &[key.as_str()]].concat();
            match self.value.get_mut(&key) {
                Some(value) => keys.next_value_seed(Part { value, path, is_text: self.is_text })?,
                None => keys.next_value::<IgnoredAny>().map(drop)?,
            }
        }
        Ok(())
    }
}
