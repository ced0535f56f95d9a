//! External text as a terminal or an exported table may show it.

/// Escapes control characters and characters that change the text direction. Keeps newlines, and
/// replaces tabs with spaces.
#[must_use]
pub fn sanitize(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => safe.push('\n'),
            '\t' => safe.push_str("    "),
            c if c.is_control() || is_bidi_control(c) => safe.extend(c.escape_unicode()),
            c => safe.push(c),
        }
    }
    safe
}

/// Escapes text like [`sanitize`], and newlines too.
#[must_use]
pub fn sanitize_line(text: &str) -> String {
    sanitize(text.trim_end()).replace('\n', "\\n")
}

fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{200e}' | '\u{200f}')
}

/// Shortens text to at most `most` characters. The last one is an ellipsis if text was removed.
#[must_use]
pub fn shortened(text: &str, most: usize) -> String {
    if text.chars().count() <= most {
        return text.to_owned();
    }
    let kept: String = text.chars().take(most.saturating_sub(1)).collect();
    format!("{}…", kept.trim_end())
}
