//! Recipes as YAML.

use fleetune_shared::JobId;
use fleetune_shared::recipe::read_values;
use serde_json::{Value, json};

use super::{Show, Style, sanitize};

/// Returns the line `key: value`, which reads as the same value and is safe for a terminal.
pub(crate) fn yaml_line(key: &str, value: &Value) -> String {
    format!("{}: {}", text(key), flow(value))
}

fn flow(value: &Value) -> String {
    match value {
        Value::String(own) => text(own),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", "))
        }
        Value::Object(keys) => {
            let keys: Vec<String> = keys.iter().map(|(key, value)| yaml_line(key, value)).collect();
            format!("{{{}}}", keys.join(", "))
        }
        Value::Number(number) => {
            let text = number.to_string();
            text.strip_suffix(".0").unwrap_or(&text).to_owned()
        }
        Value::Null | Value::Bool(_) => value.to_string(),
    }
}

/// Returns a text as it is if YAML reads it so, and else in quotation marks.
fn text(own: &str) -> String {
    let is_simple = own.starts_with(|c: char| c.is_ascii_alphabetic() || "./".contains(c))
        && own.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    if is_simple && read_values(&format!("key: {own}")).is_ok_and(|read| read["key"] == own) {
        return own.to_owned();
    }
    let escaped = |c: char| {
        let plain = c.to_string();
        let is_special =
            matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}');
        match is_special || c.is_control() || sanitize(&plain) != plain {
            true => format!("\\u{:04x}", u32::from(c)),
            false => plain,
        }
    };
    Value::from(own).to_string().chars().map(escaped).collect()
}

/// Recipe that comes from a job.
pub(crate) struct JobRecipe {
    pub(crate) job: JobId,
    pub(crate) recipe: Value,
}

impl Show for JobRecipe {
    fn table(&self, _style: Style) -> String {
        let keys = self.recipe.as_object().into_iter().flatten();
        let lines: Vec<String> = keys.map(|(key, value)| yaml_line(key, value)).collect();
        format!("# job {}\n{}", self.job, lines.join("\n"))
    }

    fn json(&self) -> Value {
        json!({"job": self.job, "recipe": self.recipe})
    }

    fn quiet(&self) -> String {
        self.job.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn any_text_is_read_as_it_was_written(
            own in "no|null|\\.inf|1e3|[a-z./]{1,3}|[ -~\n\u{1b}\u{7f}\u{85}\u{2028}\u{202e}é🦀]{0,12}"
        ) {
            let value = json!([own, {own.as_str(): own}, 1e-7, 3]);
            let line = yaml_line("key", &value);
            prop_assert_eq!(&sanitize(&line), &line);
            prop_assert_eq!(&read_values(&line).unwrap()["key"], &value);
        }
    }
}
