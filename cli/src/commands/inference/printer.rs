//! An answer on the terminal while it is generated: reasoning and the results of tools on stderr, the rest
//! on stdout.

use fleetune_data::ReplyParts;
use fleetune_model::generate::Generator;
use fleetune_shared::episode::{Episode, Unanswered};
use fleetune_train::answering::TurnEvent;
use serde_json::Value;

use crate::Failure;
use crate::output::conversation::why_unanswered;
use crate::output::{Colour, Output, sanitize, shortened};

/// Most characters of a tool's result that are printed. The model reads the whole result.
const RESULT_CHARS_MAX: usize = 2000;

/// Printer of one answer. Generation continues after a pipe is closed, because answers are short.
pub(super) struct ReplyPrinter<'a> {
    output: &'a Output,
    /// Whether a line of reasoning is open.
    is_reasoning: bool,
    /// Whether stdout has a part of the answer.
    has_text: bool,
    /// Whether calls are run. Each then has a whole line, because its tool may print before its result.
    runs_calls: bool,
    /// Whether the text on stdout is empty or ends with a line break.
    is_at_line_start: bool,
    printed: Result<(), Failure>,
}

impl<'a> ReplyPrinter<'a> {
    pub(super) fn new(output: &'a Output, runs_calls: bool) -> Self {
        Self {
            output,
            is_reasoning: false,
            has_text: false,
            runs_calls,
            is_at_line_start: true,
            printed: Ok(()),
        }
    }

    pub(super) fn event(&mut self, event: TurnEvent<'_>) {
        match event {
            TurnEvent::Parts(parts) => self.parts(parts),
            TurnEvent::Results(messages) => self.results(messages),
        }
    }

    /// Prints the `messages` of the tools.
    pub(super) fn results(&mut self, messages: &[Value]) {
        self.end_line();
        for message in messages {
            let lines = result_lines(message["content"].as_str().unwrap_or_default());
            self.output.raw_note(&(self.output.style_notes().paint(Colour::Quiet, &lines) + "\n"));
        }
    }

    pub(super) fn parts(&mut self, parts: &ReplyParts) {
        self.reasoning(&parts.reasoning);
        self.text(&parts.content);
        for call in &parts.calls {
            self.end_line();
            self.text(&format!("{}({})", call.name, call.arguments));
            if self.runs_calls {
                self.end_line();
            }
        }
    }

    /// Prints a line break, unless calls are run and it would make an empty line.
    fn end_line(&mut self) {
        if !(self.runs_calls && self.is_at_line_start) {
            self.text("\n");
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
        (self.has_text, self.is_at_line_start) = (true, text.ends_with('\n'));
        self.printed = self.output.raw(&sanitize(text));
    }

    /// Returns whether stdout has a part of the answer, which another try would repeat.
    pub(super) fn has_text(&self) -> bool {
        self.has_text
    }

    /// Ends the line, and returns the first error of stdout.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        if self.has_text {
            self.end_line();
        } else {
            self.text("\n");
        }
        self.printed
    }
}

/// Returns the untrusted result of a tool as harmless lines, which cannot be taken for the model's.
fn result_lines(result: &str) -> String {
    let text = sanitize(&shortened(result.trim_end(), RESULT_CHARS_MAX));
    format!("result: {}", text.replace('\n', "\n        "))
}

/// Warns if a limit has ended an episode before the model's reply.
pub(super) fn warn_of_unanswered(episode: &Episode, output: &Output) {
    if let Some(limit) = episode.unanswered {
        let flag = match limit {
            Unanswered::Iterations => "--max-tool-calling-iterations",
            Unanswered::Length => "--max-new-tokens",
        };
        output.warn(&format!("{}; raise {flag}", why_unanswered(limit)));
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
    use super::*;

    #[test]
    fn a_result_is_indented_shortened_and_harmless() {
        assert_eq!(result_lines("a\nb\u{1b}[2J\n"), "result: a\n        b\\u{1b}[2J");
        let long = result_lines(&"é".repeat(9000));
        assert!(long.ends_with('…') && long.chars().count() == 8 + RESULT_CHARS_MAX);
    }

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
