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
    printed: Result<(), Failure>,
}

impl<'a> ReplyPrinter<'a> {
    pub(super) fn new(output: &'a Output) -> Self {
        Self { output, is_reasoning: false, printed: Ok(()) }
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
        self.printed = self.output.raw(&sanitize(text));
    }

    /// Ends the line, and returns the first error of stdout.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        self.text("\n");
        self.printed
    }
}

/// Prints why the answers of a model may be wrong. A `bare` prompt does not pass its template over
/// columns.
pub(super) fn warn_of(generator: &Generator, is_bare: bool, output: &Output) {
    if let Some(warning) = generator.warning() {
        output.warn(&sanitize(warning));
    }
    let template = generator.codec().format().prompting().layout.prompt_template.as_deref();
    if let Some(template) = template.filter(|it| is_bare && !it.is_empty()) {
        output.note(&format!(
            "this model was trained with the `prompt_template` {template:?}, and gets your text \
             without it; `fleetune generate --column NAME=VALUE` fills the template"
        ));
    }
}
