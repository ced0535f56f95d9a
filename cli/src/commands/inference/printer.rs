//! An answer on the terminal while it is generated: reasoning on stderr, the rest on stdout.

use fleetune_data::ReplyParts;
use fleetune_model::generate::Generator;

use crate::Failure;
use crate::output::{Colour, Output, sanitize};

/// Printer of one answer. Generation continues after a pipe is closed, because answers are short.
pub(super) struct ReplyPrinter<'a> {
    output: &'a Output,
    /// Whether a line of reasoning is open.
    is_reasoning: bool,
    /// Whether stdout has a part of the answer.
    has_text: bool,
    printed: Result<(), Failure>,
}

impl<'a> ReplyPrinter<'a> {
    pub(super) fn new(output: &'a Output) -> Self {
        Self { output, is_reasoning: false, has_text: false, printed: Ok(()) }
    }

    pub(super) fn parts(&mut self, parts: &ReplyParts) {
        self.reasoning(&parts.reasoning);
        self.text(&parts.content);
        for call in &parts.calls {
            self.text(&format!("\n{}({})", call.name, call.arguments));
        }
    }

    pub(super) fn reasoning(&mut self, text: &str) {
        if !text.is_empty() {
            self.is_reasoning = true;
            self.output.raw_note(&self.output.style_notes().paint(Colour::Quiet, &sanitize(text)));
        }
    }

    pub(super) fn text(&mut self, text: &str) {
        if text.is_empty() || self.printed.is_err() {
            return;
        }
        if std::mem::take(&mut self.is_reasoning) {
            self.output.raw_note("\n\n");
        }
        self.has_text = true;
        self.printed = self.output.raw(&sanitize(text));
    }

    /// Returns whether stdout has a part of the answer, which another try would repeat.
    pub(super) fn has_text(&self) -> bool {
        self.has_text
    }

    /// Ends the line, and returns the first error of stdout.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        self.text("\n");
        self.printed
    }
}

/// Prints why the answers of a model may be wrong. A `bare` prompt does not pass its template over
/// columns, and is empty if its text is not known yet.
pub(super) fn warn_of(generator: &Generator, bare: Option<&str>, output: &Output) {
    if let Some(warning) = generator.warning() {
        output.warn(&sanitize(warning));
    }
    let template = generator.codec().format().prompting().layout.prompt_template.as_deref();
    if let Some(note) = template.zip(bare).and_then(|(template, bare)| bypass_note(template, bare))
    {
        output.note(&note);
    }
}

/// Returns the note for a `prompt` that differs from what the `template` of training gives.
fn bypass_note(template: &str, prompt: &str) -> Option<String> {
    if template.is_empty() || template == prompt || is_one_column(template) {
        return None;
    }
    if !template.contains("{{") && !template.contains("{%") {
        return Some(format!(
            "this model was trained on only one question, {template:?}, and may answer other \
             prompts badly"
        ));
    }
    Some(format!(
        "this model was trained with the `prompt_template` {template:?}, and gets your text \
         without it; `fleetune generate MODEL --column NAME=VALUE` fills the template"
    ))
}

/// Returns whether a template gives the text of one column unchanged.
fn is_one_column(template: &str) -> bool {
    let name = template.strip_prefix("{{").and_then(|rest| rest.strip_suffix("}}"));
    name.is_some_and(|name| name.trim().chars().all(|c| c.is_alphanumeric() || c == '_'))
}

#[cfg(test)]
mod tests {
    use super::bypass_note;

    #[test]
    fn only_a_template_with_columns_is_to_be_filled() {
        assert_eq!(bypass_note("{{ text }}", "Hue?"), None);
        assert!(bypass_note("{{ a }} {{ b }}", "Hue?").is_some());
        assert_eq!(bypass_note("", "Hue?"), None);
        assert_eq!(bypass_note("Hue?", "Hue?"), None);
        assert!(bypass_note("Hue?", "Size?").unwrap().contains(r#"one question, "Hue?","#));
        assert!(bypass_note("{{ text }}?", "Size?").unwrap().contains("--column"));
    }
}
