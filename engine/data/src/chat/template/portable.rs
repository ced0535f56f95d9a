//! The rewrites of [`super::tools`] as lines of Jinja, which a saved template begins with.
//!
//! Training rewrites the messages in Rust, because it must know where each one has gone. Both take their texts and
//! their traits from the same place, and `tests/data/saved_tools.rs` compares their prompts.
//! `portable.jinja` uses only what Jinja2, llama.cpp and minijinja all have.

use serde_json::json;

use super::markup::CallSyntax;
use super::tools::{RESULT, around_schemas};
use super::traits::{SystemPlace, TemplateTraits};
use crate::chat::tokenizer::literal;

/// Returns the lines for a template with these traits; none if it takes tools, calls and results as they are.
pub(super) fn lines(traits: TemplateTraits) -> String {
    let tools = traits.tools;
    let calls = if !tools.reads_calls || tools.needs_null {
        Some(CallSyntax::Json)
    } else {
        traits.needs_calls_as_text.then_some(traits.markup.calls)
    };
    let loses_system = traits.turns.system == SystemPlace::ClosingQuestion;
    if tools.reads_tools && tools.reads_results && calls.is_none() && !loses_system {
        return String::new();
    }
    let system = match traits.turns.system {
        SystemPlace::Fixed => "fixed",
        SystemPlace::ClosingQuestion => "closing question",
        SystemPlace::Nowhere => "nowhere",
    };
    let description = (!tools.reads_tools).then(around_schemas);
    let result = (!tools.reads_results).then_some(RESULT);
    let has_python_calls = calls == Some(CallSyntax::Lfm);
    let fitting = json!({
        "description": description,
        "call": calls.map(CallSyntax::pair),
        "has_python_calls": has_python_calls,
        "needs_null": tools.needs_null,
        "result": result,
        "system": system,
        "alternates": traits.turns.alternates,
        "reads_parts": traits.reads_parts,
    });
    format!("{{%- set fitting = {} %}}\n{}", literal(&fitting), include_str!("portable.jinja"))
}
