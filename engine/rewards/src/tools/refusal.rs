//! Results of calls for which no Python has raised an exception.

use fleetune_analysis::printable::is_printable;

use super::messages::CallResult;

/// Returns TRL's result for an error: Python's `str({"error": message})`.
pub(super) fn error_result(message: &str) -> CallResult {
    CallResult { content: format!("{{'error': {}}}", python_repr(message)), is_failure: true }
}

fn python_repr(text: &str) -> String {
    let quote = if text.contains('\'') && !text.contains('"') { '"' } else { '\'' };
    let escaped = |c: char| match (c, u32::from(c)) {
        _ if c == quote || c == '\\' => format!("\\{c}"),
        ('\n' | '\r' | '\t', _) => c.escape_default().to_string(),
        _ if is_printable(c) => c.to_string(),
        (_, code @ ..0x100) => format!("\\x{code:02x}"),
        (_, code @ ..0x1_0000) => format!("\\u{code:04x}"),
        (_, code) => format!("\\U{code:08x}"),
    };
    format!("{quote}{}{quote}", String::from_iter(text.chars().map(escaped)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_quoted_as_python_does() {
        assert_eq!(error_result("Tool f not found.").content, "{'error': 'Tool f not found.'}");
        for (text, expected) in [
            ("it's", r#""it's""#),
            ("'\"\\", r#"'\'"\\'"#),
            ("\n\t\0\u{7f}\u{a0}", r"'\n\t\x00\x7f\xa0'"),
            ("e\u{301} 猫\u{200b}\u{f0000}", "'e\u{301} 猫\\u200b\\U000f0000'"),
        ] {
            assert_eq!(python_repr(text), expected);
        }
    }
}
