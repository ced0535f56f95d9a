//! Fields that this server does not follow. They are refused where they would change the answer.

use serde_json::Value;

use super::fields::Fields;
use crate::error::ApiError;

/// Fields of OpenAI and of other servers that would change the answer, each with what to do
/// instead.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("suffix", "put the model's tokens for filling in the middle into `prompt`"),
    ("functions", "use `tools`"),
    ("function_call", "use `tool_choice`"),
    ("audio", "answers are text"),
    ("images", "give each as a part of a message's `content`"),
    ("chat_template", "put the template into the adapter's folder as chat_template.jinja"),
    ("use_beam_search", "use `n`"),
    ("allowed_token_ids", "use `logit_bias`"),
    ("bad_words", "use `logit_bias`"),
    ("structured_outputs", "use `response_format`"),
    ("guided_json", "use `response_format`"),
    ("guided_choice", "use `response_format`"),
    ("guided_regex", "use `response_format`"),
    ("guided_grammar", "use `response_format`"),
    ("grammar", "use `response_format`"),
    ("json_schema", "use `response_format`"),
    ("regex", "use `response_format`"),
    ("ebnf", "use `response_format`"),
    ("structural_tag", "use `tools` with `strict`"),
    ("web_search_options", "the server runs no tools"),
    ("prompt_embeds", "use `prompt`"),
    ("logits_processors", "use `logit_bias`"),
    ("stop_regex", "use `stop`"),
    ("thinking_token_budget", "use `reasoning_effort`"),
    ("mirostat", "use `top_p` or `min_p`"),
    ("xtc_probability", "use `top_p` or `min_p`"),
    ("dry_multiplier", "use `repetition_penalty`"),
    ("no_repeat_ngram_size", "use `repetition_penalty`"),
    ("adapter_id", "name the adapter as `model`"),
    ("lora", "name the adapter as `model`"),
    ("lora_path", "name the adapter as `model`"),
];

/// Refuses the unsupported fields, except those that the rest of the request turns off. These stay
/// unread, and so count as ignored.
pub(super) fn refuse(fields: &mut Fields) -> Result<(), ApiError> {
    let effective = UNSUPPORTED.iter().filter(|(name, _)| !is_turned_off(name, fields));
    fields.refuse(&Vec::from_iter(effective.copied()))
}

/// Returns whether a server that knows the field would give the same answer without it. The rules
/// for XTC and DRY are those of llama.cpp's samplers.
fn is_turned_off(name: &str, fields: &Fields) -> bool {
    let number = |name| fields.get(name).as_f64();
    match name {
        "adapter_id" => {
            matches!(fields.get(name), id @ Value::String(_) if id == fields.get("model"))
        }
        "thinking_token_budget" => {
            let limit = number("max_completion_tokens").or_else(|| number("max_tokens"));
            number(name).is_some_and(|budget| budget < 0.0 || limit.is_some_and(|it| budget >= it))
        }
        "xtc_probability" => number("xtc_threshold").is_some_and(|threshold| threshold > 0.5),
        "dry_multiplier" => {
            number("dry_penalty_last_n") == Some(0.0)
                || number("dry_base").is_some_and(|base| base < 1.0)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_is_ignored_only_where_it_changes_nothing() {
        for (name, value, other, off, on) in [
            ("adapter_id", json!("tone"), "model", json!("tone"), json!("base")),
            ("thinking_token_budget", json!(64), "max_tokens", json!(64), json!(65)),
            ("xtc_probability", json!(0.5), "xtc_threshold", json!(1), json!(0.5)),
            ("dry_multiplier", json!(0.8), "dry_penalty_last_n", json!(0), json!(-1)),
            ("dry_multiplier", json!(0.8), "dry_base", json!(0), json!(1.75)),
        ] {
            let ignores = |setting: Value| {
                let body = json!({name: value, other: setting}).to_string();
                let mut fields = Fields::parse(body.as_bytes()).unwrap();
                refuse(&mut fields).ok().map(|()| fields.names().any(|it| it == name))
            };
            assert_eq!([off, on, Value::Null].map(ignores), [Some(true), None, None], "{name}");
        }
    }
}
