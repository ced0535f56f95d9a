//! Names of models on the Hugging Face hub.

/// Completes the names of GPT-2, which are older than owners. Any other single word is a path, so that a
/// mistyped folder never starts a download.
#[must_use]
pub fn model_with_owner(name: &str) -> &str {
    match name {
        "gpt2" => "openai-community/gpt2",
        "gpt2-medium" => "openai-community/gpt2-medium",
        "gpt2-large" => "openai-community/gpt2-large",
        "gpt2-xl" => "openai-community/gpt2-xl",
        "distilgpt2" => "distilbert/distilgpt2",
        _ => name,
    }
}

/// Returns whether a model's name has the form `ORG/NAME`, or stands for such a name.
pub(crate) fn is_hub_id(name: &str) -> bool {
    let name = model_with_owner(name);
    name.matches('/').count() == 1 && !name.starts_with(['.', '/', '~']) && !name.contains('@')
}
