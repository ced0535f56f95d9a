//! Built-in chat templates that a recipe can name, for models without a template. They were written
//! for Fleetune. Turn by turn, they render the text that the models of their families were trained
//! on. None of them rewrites earlier turns.

use crate::{BasicError, Result};

const TEMPLATES: [(&str, &str); 8] = [
    ("chatml", include_str!("chatml.jinja")),
    ("llama-3", include_str!("llama-3.jinja")),
    ("mistral", include_str!("mistral.jinja")),
    ("gemma", include_str!("gemma.jinja")),
    ("phi-3", include_str!("phi-3.jinja")),
    ("qwen", include_str!("qwen.jinja")),
    ("zephyr", include_str!("zephyr.jinja")),
    ("alpaca", include_str!("alpaca.jinja")),
];

/// Returns the source of the template `name`.
///
/// # Errors
/// If there is no template of this name. The message lists the existing names.
pub(crate) fn named(name: &str) -> Result<&'static str> {
    let found = TEMPLATES.iter().find(|(known, _)| *known == name);
    found.map(|(_, source)| *source).ok_or_else(|| {
        let names: Vec<_> = TEMPLATES.iter().map(|(name, _)| *name).collect();
        BasicError::input(format!(
            "`chat_template` is {name}, expected one of {}; set `chat_template_path` to use your own template",
            names.join(", ")
        ))
    })
}
