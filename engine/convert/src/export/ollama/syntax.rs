//! Text of a Modelfile, whose `TEMPLATE` is in the language of Go's `text/template`.
//!
//! A Modelfile has no escapes: `"""` ends a value, and Ollama drops characters that Go cannot
//! print. Texts of the chat template are therefore written as Go strings, which have escapes.

use super::layout::{PromptLayout, SystemPlace};

const QUOTES: &str = r#"""""#;

/// Returns a Modelfile for the GGUF files at `from` and `adapter`.
///
/// # Errors
/// The path or stop word that cannot be written.
pub(super) fn modelfile(
    from: &str,
    adapter: Option<&str>,
    layout: Option<&PromptLayout>,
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
    lines.push(line("TEMPLATE", &layout.map_or_else(|| "{{ .Prompt }}".into(), template))?);
    // The template has the default too, so nothing is lost if `SYSTEM` cannot hold it.
    let system = layout.and_then(|layout| value(layout.default_system.as_deref()?));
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

fn is_printable(c: char) -> bool {
    if c.is_ascii() { !c.is_ascii_control() } else { c.escape_debug().len() == 1 }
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
fn template(layout: &PromptLayout) -> String {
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
    let actions = format!(
        r#"$system := or .System {default_system}
{first}
{find_last}$previous := ""
range $at, $message := .Messages
if ne .Role "system"
if eq .Role $previous
"\n\n"
else if eq .Role "assistant"
{before_answer}
else if eq $previous "assistant"
{before_question}
end
{last}.Content
$previous = .Role
end
end
if ne $previous "assistant"
{closing}
end"#
    );
    indented(&actions)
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
        assert_eq!(string("\"\"\"}}\\\n'｜\u{a0}\r"), r#""\"\"\"}}\\\n'｜\U000000a0\U0000000d""#);
    }

    #[test]
    fn a_path_that_cannot_be_written_is_named() {
        let refused = modelfile("./a\u{7}.gguf", None, None, &[]).unwrap_err();
        assert!(refused.contains(r#""./a\u{7}.gguf" after FROM"#), "{refused}");
    }
}
