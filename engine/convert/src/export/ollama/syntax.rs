//! Text of a Modelfile, whose `TEMPLATE` is in the language of Go's `text/template`.
//!
//! A Modelfile has no escapes: `"""` ends a value, and Ollama drops characters that Go cannot
//! print. Texts of the chat template are therefore written as Go strings, which have escapes.

use fleetune_analysis::printable::is_printable;

use super::calls::CallLayout;
use super::layout::{PromptLayout, SystemPlace};

const QUOTES: &str = r#"""""#;

/// Returns a Modelfile for the GGUF files at `from` and `adapter`.
///
/// # Errors
/// The path or stop word that cannot be written.
pub(super) fn modelfile(
    from: &str,
    adapter: Option<&str>,
    layouts: Option<(&PromptLayout, Option<&CallLayout>)>,
    stop_words: &[String],
) -> Result<String, String> {
    let line = |command: &str, text: &str| match value(text) {
        Some(value) => Ok(format!("{command} {value}\n")),
        None => Err(format!(
            "a Modelfile cannot hold {text:?} after {command}, expected printable text without {QUOTES}"
        )),
    };
    let mut lines = vec![line("FROM", from)?];
    lines.extend(adapter.map(|path| line("ADAPTER", path)).transpose()?);
    let text = layouts.map(|(layout, calls)| template(layout, calls));
    lines.push(line("TEMPLATE", text.as_deref().unwrap_or("{{ .Prompt }}"))?);
    // The template has the default too, so nothing is lost if `SYSTEM` cannot hold it.
    let system = layouts.and_then(|(layout, _)| value(layout.default_system.as_deref()?));
    lines.extend(system.map(|value| format!("SYSTEM {value}\n")));
    for word in stop_words {
        lines.push(line("PARAMETER stop", word)?);
    }
    Ok(lines.concat())
}

/// Returns `text` in quotation marks; `None` if Ollama would read something else.
fn value(text: &str) -> Option<String> {
    let is_kept = |c: char| is_printable(c) || ['\n', '\t'].contains(&c);
    let quotes = if text.contains(['"', '\n']) { QUOTES } else { "\"" };
    (text.chars().all(is_kept) && !text.contains(QUOTES)).then(|| format!("{quotes}{text}{quotes}"))
}

/// Returns `text` as a string of Go.
fn string(text: &str) -> String {
    let escaped = text.chars().map(|c| match c {
        '"' | '\\' | '\n' | '\t' => c.escape_default().to_string(),
        _ if is_printable(c) => c.to_string(),
        _ => format!("\\U{:08x}", u32::from(c)),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

/// Returns the Go template of `layout`. Ollama joins all system messages in `.System`. A chat that
/// ends with an answer is continued.
fn template(layout: &PromptLayout, calls: Option<&CallLayout>) -> String {
    let [opening, after_system, before_answer, before_question, closing] = [
        &layout.opening,
        &layout.after_system,
        &layout.before_answer,
        &layout.before_question,
        &layout.closing,
    ]
    .map(|text| string(text));
    let default_system = string(layout.default_system.as_deref().unwrap_or_default());
    let (first, last) = match &layout.system {
        SystemPlace::First(before) => {
            let before = string(before);
            (
                format!("if $system\nprint {before} $system {after_system}\nelse\n{opening}\nend"),
                String::new(),
            )
        }
        SystemPlace::Last => {
            (opening, format!("if and $system (eq $at $last)\nprint $system {after_system}\nend\n"))
        }
    };
    let find_last = if last.is_empty() {
        ""
    } else {
        "$last := 0\nrange $at, $message := .Messages\nif eq .Role \"user\"\n$last = $at\nend\nend\n"
    };
    let ToolActions { check, gaps, calls: of_calls, closing: of_results } =
        calls.map(|calls| ToolActions::of(calls, &before_question)).unwrap_or_default();
    let actions = format!(
        r#"{check}$system := or .System {default_system}
{first}
{find_last}$previous := ""
range $at, $message := .Messages
if ne .Role "system"
{gaps}if eq .Role $previous
"\n\n"
else if eq .Role "assistant"
{before_answer}
else if eq $previous "assistant"
{before_question}
end
{last}.Content
{of_calls}$previous = .Role
end
end
{of_results}if ne $previous "assistant"
{closing}
end"#
    );
    // Ollama takes the first text in a condition on `.ToolCalls` for the tag of calls, but no string.
    let tag =
        calls.map(|calls| format!("{{{{ if and false .ToolCalls }}}}{}{{{{ end }}}}", calls.tag()));
    tag.unwrap_or_default() + &indented(&actions)
}

/// Actions for tools, each at its place in the template.
#[derive(Default)]
struct ToolActions {
    /// Refuses a tool whose schema the prompt lacks. The name of a missing template is the message.
    check: String,
    /// First cases of the text before a message, with the `else` of the next case.
    gaps: String,
    /// Writes the calls of a message. Ollama itself would write JSON without spaces, and escape `<`.
    calls: String,
    /// First case of the text after the last message, with the `else` of the next case.
    closing: String,
}

impl ToolActions {
    /// `before_question` is a string of Go.
    fn of(layout: &CallLayout, before_question: &str) -> Self {
        let names = Vec::from_iter(layout.names.iter().map(|name| string(name))).join(" ");
        let check = format!(
            r#"range .Tools
if not (eq .Function.Name {names})
template "this model takes only the tools of its training" .
end
end
"#
        );
        let [before_results, between_results, after_results] =
            [&layout.before_results, &layout.between_results, &layout.after_results]
                .map(|text| string(text));
        let gaps = format!(
            r#"if and (eq .Role "tool") (eq $previous "tool")
{between_results}
else if eq .Role "tool"
{before_results}
else if and (eq .Role "user") (eq $previous "tool")
print {after_results} {before_question}
else if eq $previous "tool"
{after_results}
else "#
        );
        let [before_call, after_text, between_calls, before_arguments] = [
            &layout.before_call,
            &layout.after_text,
            &layout.between_calls,
            &layout.before_arguments,
        ]
        .map(|text| string(text));
        let calls = format!(
            r#"range $index, $call := .ToolCalls
if $index
{between_calls}
else if $message.Content
{after_text}
else
{before_call}
end
print .Function.Name {before_arguments} "{{"
$comma := ""
range $name, $value := .Function.Arguments
printf "%s%q: " $comma $name
if eq (printf "%T" $value) "string"
printf "%q" $value
else
json $value
end
$comma = ", "
end
"}}"
end
"#
        );
        let closing = format!("if eq $previous \"tool\"\n{}\nelse ", string(&layout.closing));
        Self { check, gaps, calls, closing }
    }
}

/// Puts each line into braces that drop the white space before them, and indents blocks.
fn indented(actions: &str) -> String {
    let mut depth = 0;
    let lines = actions.lines().map(|action| {
        let word = action.split(' ').next().unwrap_or_default();
        depth -= usize::from(["else", "end"].contains(&word));
        let line = format!("\n{}{{{{- {action} }}}}", "  ".repeat(depth));
        depth += usize::from(["if", "else", "range"].contains(&word));
        line
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_end_its_value_or_its_string() {
        assert_eq!(value("a b").unwrap(), r#""a b""#);
        assert_eq!(value("é \"b\"\n").unwrap(), "\"\"\"é \"b\"\n\"\"\"");
        assert_eq!(value("a\"\"\"\nFROM other"), None);
        assert_eq!(value("a\u{a0}b"), None);
        assert_eq!(value("नमस्ते").unwrap(), "\"नमस्ते\"");
        assert_eq!(string("\"\"\"}}\\\n'｜\u{a0}\r"), r#""\"\"\"}}\\\n'｜\U000000a0\U0000000d""#);
    }

    #[test]
    fn a_path_that_cannot_be_written_is_named() {
        let refused = modelfile("./a\u{7}.gguf", None, None, &[]).unwrap_err();
        assert!(refused.contains(r#""./a\u{7}.gguf" after FROM"#), "{refused}");
    }
}
