//! Defaults of a prompt as the first lines of a saved chat template.
//!
//! transformers, vLLM and llama.cpp have no other place for a system prompt, variables or tools.
//! Fleetune reads them from `prompt_format.json`, and removes the lines.

use fleetune_spec::recipe::Prompting;
use serde_json::{Value, json};

const BEGIN: &str = "{#- The prompt that this model was trained with. #}\n";
/// No value contains it, because strings have their line breaks escaped. Chat templates drop the
/// line break after a tag.
const END: &str = "{#- The chat template. #}\n";

/// Returns `source` after lines that set what a conversation leaves open, and after `more` lines.
pub(super) fn prepended(source: &str, prompting: &Prompting, more: &str) -> String {
    let variables = prompting.chat_template_kwargs.iter();
    let variables = variables.filter(|(name, value)| is_variable(name) && !value.is_null());
    let set = |(name, value): (&String, &Value)| {
        format!("{{%- set {name} = {name} if {name} is defined else {} %}}\n", literal(value))
    };
    let mut lines: String = variables.map(set).collect();
    if let Some(system) = prompting.system() {
        lines += &format!(
            "{{%- set messages = messages if messages[0]['role'] in ['system', 'developer'] \
             else {} + messages %}}\n",
            literal(&json!([{"role": "system", "content": system}]))
        );
    }
    lines += more;
    if lines.is_empty() { source.to_owned() } else { format!("{BEGIN}{lines}{END}{source}") }
}

/// Returns lines that give these tools to a conversation without any. They also replace a given tool
/// by its trained schema, of which llama.cpp passes only the name, description and parameters.
/// llama.cpp compares objects by their identity, so the lines compare JSON.
pub(super) fn tool_lines(schemas: &[Value]) -> String {
    if schemas.is_empty() {
        return String::new();
    }
    let schemas = literal(&json!(schemas));
    format!("{{%- set trained_tools = {schemas} %}}\n{}", include_str!("trained_tools.jinja"))
}

/// Undoes [`prepended`]. An export to GGUF can have put a line before the defaults.
pub(super) fn remove(source: &mut String) {
    if let Some(start) = source.find(BEGIN)
        && let Some(length) = source[start..].find(END)
    {
        source.replace_range(start..start + length + END.len(), "");
    }
}

fn is_variable(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Returns a value as a Jinja expression.
pub(crate) fn literal(value: &Value) -> String {
    match value {
        Value::Null => "none".into(),
        Value::Array(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(literal)).join(", "))
        }
        Value::Object(object) => {
            let pairs =
                object.iter().map(|(key, item)| format!("{}: {}", json!(key), literal(item)));
            format!("{{ {} }}", Vec::from_iter(pairs).join(", "))
        }
        // llama.cpp reads no exponents.
        Value::Number(number) => match number.as_f64() {
            Some(float) if number.to_string().contains('e') => {
                format!("{float}{}", if float.abs() < 1.0 { "" } else { ".0" })
            }
            _ => number.to_string(),
        },
        other => other.to_string(),
    }
}
