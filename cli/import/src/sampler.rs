//! Settings that other tools pass on to their sampler, in a config or in a recipe.

use serde_json::Value;

use super::Translation;

/// Keys whose entries are such settings: TRL's and Unsloth's.
const SECTIONS: [&str; 2] = ["generation_kwargs", "vllm_sampling_params"];

/// Returns whether a key is one of those that [`translate`] takes.
pub(super) fn knows(key: &str) -> bool {
    SECTIONS.contains(&key) || places_vllm(key)
}

/// Returns whether a key places vLLM, or corrects for its difference from the trainer.
fn places_vllm(key: &str) -> bool {
    key == "use_vllm" || (key.starts_with("vllm_") && !key.ends_with("_regex"))
}

/// Translates the keys that begin with `prefix`. An entry of a section wins over the key beside it.
pub(super) fn translate(t: &mut Translation<'_>, prefix: &str) {
    for section in SECTIONS.map(|name| format!("{prefix}{name}")) {
        match t.take(&section) {
            Some(Value::Object(entries)) => {
                for (name, value) in entries {
                    entry(t, prefix, &section, &name, value);
                }
            }
            Some(other) => t.refuse_because(&section, &other, "expected keys"),
            None => {}
        }
    }
    t.ignore(|key| key.strip_prefix(prefix).is_some_and(places_vllm));
}

fn entry(t: &mut Translation<'_>, prefix: &str, section: &str, name: &str, value: Value) {
    let key = format!("{section}.{name}");
    match name {
        // `temperature` is not among them, because TRL's loss does not see it there.
        "top_p" | "top_k" | "min_p" | "repetition_penalty" => {
            t.take(&format!("{prefix}{name}"));
            t.set(name, super::normalize_number(value));
        }
        "stop" | "stop_strings" => t.set("stop", value),
        "include_stop_str_in_output" if value == true => t.ignored.push(key),
        "include_stop_str_in_output" => t.warn(format!("`{key}`: an answer keeps its stop string")),
        "seed" => t.warn(format!("`{key}` is left out; the recipe's `seed` draws the answers")),
        _ => t.refuse(&key, &value),
    }
}
