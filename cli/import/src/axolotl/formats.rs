//! Axolotl's `type` with keys: names of columns, and Python's format strings around them.

use serde_json::{Map, Value, json};

use crate::Translation;

/// Parts of common control tokens, which a template over columns would spell out.
const CONTROL_TOKENS: [&str; 5] = ["<|", "<｜", "<s>", "</s>", "_of_turn>"];
/// Fields that a row can lack.
const OPTIONAL: [&str; 2] = ["input", "system"];

/// Translates the keys of a `type`. Formats of the prompt become a `prompt_template` of plain text.
pub(super) fn translate(t: &mut Translation<'_>, keys: &Map<String, Value>) {
    let mut keys = keys.clone();
    keys.retain(|_, value| !value.is_null() && *value != "");
    for name in ["prompt", "chosen", "rejected", "completion"] {
        keys.retain(|key, value| {
            *key != format!("{name}_format") || *value != format!("{{{name}}}")
        });
    }
    let system = keys.shift_remove("system_prompt");
    let mut format = |key: &str, fields: &[&str]| {
        let value = keys.shift_remove(key)?;
        let source = value.as_str().ok_or_else(|| "expected text".to_owned());
        let source = source.and_then(|text| jinja(text, fields, system.as_ref()));
        source.map_err(|why| t.refuse_because(&format!("datasets.type.{key}"), &value, &why)).ok()
    };
    let completion = format("completion_format", &["completion"]);
    let of_preference = format("prompt_format", &["prompt", "system"]);
    let of_system = format("system_format", &["system"]);
    let with_input = format("format", &["instruction", "input"]);
    let without_input = format("no_input_format", &["instruction"]);
    let is_formatted = of_system.is_some() || with_input.is_some() || without_input.is_some();
    let of_instruction = is_formatted.then(|| {
        let [system, input] = ["system", "input"].map(|name| expression(name, system.as_ref()));
        let opening = match of_system {
            Some(source) => either(&system, &source, ""),
            None => format!("{{{{ {system} }}}}"),
        };
        let without_input = without_input.or_else(|| with_input.clone());
        let with_input = with_input.as_deref().unwrap_or("{{ instruction }} {{ input }} ");
        opening
            + &either(&input, with_input, without_input.as_deref().unwrap_or("{{ instruction }} "))
    });
    match (of_preference.or(of_instruction), system) {
        (Some(source), _) => {
            if source.contains("[INST]") {
                t.warn("`[INST]` of a format stays text; if it is a token of the model, use its chat template");
            }
            t.set("dataset_format", "prompt_completion");
            t.set("prompt_template", keeping_end(source));
        }
        (None, Some(system)) => t.set("system_prompt", system),
        (None, None) => {}
    }
    if let Some(source) = completion {
        t.set("completion_template", keeping_end(source));
    }
    for (key, value) in keys {
        match key.strip_prefix("field_") {
            Some(column) => t.rename("dataset_columns", column, value),
            None => t.refuse(&format!("datasets.type.{key}"), &value),
        }
    }
}

/// Returns the Jinja source of a format string with some of `fields`.
fn jinja(format: &str, fields: &[&str], system: Option<&Value>) -> Result<String, String> {
    if CONTROL_TOKENS.iter().any(|token| format.contains(token)) {
        return Err("only a `chat_template` writes control tokens".into());
    }
    let (mut source, mut rest) = (String::new(), format);
    while let Some(at) = rest.find(['{', '}']) {
        source += &rest[..at];
        rest = &rest[at..];
        let field = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let (part, after) = match field {
            _ if rest.starts_with("{{") => ("{{ '{' }}".to_owned(), &rest[2..]),
            _ if rest.starts_with("}}") => ("}".to_owned(), &rest[2..]),
            Some((name, after)) if fields.contains(&name) => {
                (format!("{{{{ {} }}}}", expression(name, system)), after)
            }
            _ => return Err(format!("expected only {{{}}} in braces", fields.join("} and {"))),
        };
        source += &part;
        rest = after;
    }
    Ok(source + rest)
}

/// Returns the value of a field. `system` is the system prompt of rows without one.
fn expression(field: &str, system: Option<&Value>) -> String {
    if !OPTIONAL.contains(&field) {
        return field.to_owned();
    }
    format!("{field} | default({})", system.filter(|_| field == "system").unwrap_or(&json!("")))
}

/// Returns a source that chooses between two. `+` keeps the white space around a tag.
fn either(condition: &str, then: &str, otherwise: &str) -> String {
    if then == otherwise {
        return then.to_owned();
    }
    format!("{{%+ if {condition} +%}}{then}{{%+ else +%}}{otherwise}{{%+ endif +%}}")
}

/// Doubles a last line break, since Jinja removes one.
fn keeping_end(source: String) -> String {
    if source.ends_with('\n') { source + "\n" } else { source }
}
#[cfg(test)]
mod tests {
    use std::path::Path;

    use fleetune_data::{AskedRow, RowReader};
    use fleetune_shared::Recipe;

    use super::*;
    use crate::Expected;
    use crate::imported::import;

    /// Reads a row by a `type`.
    fn read(kind: &Value, row: &Value) -> AskedRow {
        let rl = row.get("chosen").map(|_| "dpo").or(row.get("label").map(|_| "kto"));
        let config =
            json!({"base_model": "m", "rl": rl, "datasets": [{"path": "d", "type": kind}]});
        let imported = import(&config.to_string(), Path::new(""), Expected::Any).unwrap().unwrap();
        assert_eq!(imported.refused, [""; 0]);
        let prompting = Recipe::try_from(imported.recipe).unwrap().data.prompting();
        RowReader::new(&prompting, true).unwrap().read(row.as_object().unwrap()).unwrap()
    }

    fn asked(kind: &Value, row: &Value) -> String {
        read(kind, row).prompt.as_str().expect("plain text").to_owned()
    }

    #[test]
    fn formats_of_kto_read_the_named_columns() {
        let kind = json!({
            "field_prompt": "q", "field_completion": "a", "field_system": "rules",
            "prompt_format": "{system} Q: {prompt}", "completion_format": " A: {completion}\n",
        });
        let row = json!({"q": "Why?", "a": "So.", "rules": "Own.", "label": true});
        assert_eq!(asked(&kind, &row), "Own. Q: Why?");
        assert_eq!(read(&kind, &row).answer.unwrap()["content"], " A: So.\n");
    }

    #[test]
    fn formats_give_the_text_that_python_makes_of_them() {
        let kind = json!({
            "field_instruction": "The task", "field_input": "about", "field_output": "a",
            "system_prompt": "Be \"brief\" }}.", "system_format": "S: {system}\n",
            "format": "\nQ: {instruction} ({input})\n ", "no_input_format": "Q: {instruction}\n",
        });
        let row = json!({"The task": "Why?", "a": "So."});
        assert_eq!(asked(&kind, &row), "S: Be \"brief\" }}.\nQ: Why?\n");
        let row = json!({"The task": "Why?", "about": "rain", "system": "Own.", "a": "So."});
        assert_eq!(asked(&kind, &row), "S: Own.\n\nQ: Why? (rain)\n ");
        let kind = json!({"field_prompt": "q", "prompt_format": "Q: {prompt}\n", "chosen_format": "{chosen}"});
        assert_eq!(
            asked(&kind, &json!({"q": "Why?", "chosen": "a", "rejected": "b"})),
            "Q: Why?\n"
        );
    }

    #[test]
    fn no_text_of_a_format_becomes_jinja() {
        let parts = [
            ("{{", "{"),
            ("}}", "}"),
            ("%", "%"),
            ("#", "#"),
            ("\n", "\n"),
            ("{instruction}", "é"),
        ];
        let row = json!({"instruction": "é", "output": "a"});
        for i in 0..parts.len().pow(3) {
            let picked = [5, i % 6, i / 6 % 6, i / 36].map(|at| parts[at]);
            let (format, text): (String, String) = picked.into_iter().unzip();
            assert_eq!(asked(&json!({"format": format}), &row), text, "{format}");
        }
    }
}
