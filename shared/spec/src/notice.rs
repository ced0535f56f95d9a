//! Notes and warnings for the user. Only this module writes the label of a warning.

use std::fmt::{self, Display};

/// Start of the line of a warning.
pub const WARNING_LABEL: &str = "warning: ";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Note,
    Warning,
}

/// Message for the user that does not end the work. It is displayed with the label of its severity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Notice {
    severity: Severity,
    text: String,
}

impl Notice {
    /// Returns a notice that only informs. It has no label.
    pub fn note(text: impl Display) -> Self {
        Self { severity: Severity::Note, text: text.to_string() }
    }

    /// Returns a notice that the result may not be what the user meant.
    pub fn warning(text: impl Display) -> Self {
        Self { severity: Severity::Warning, text: text.to_string() }
    }

    /// Reads a displayed notice, whose label is the only mark of a warning.
    #[must_use]
    pub fn from_line(line: &str) -> Self {
        line.strip_prefix(WARNING_LABEL).map_or_else(|| Self::note(line), Self::warning)
    }

    /// Returns the text of a warning, without its label; `None` for a note.
    #[must_use]
    pub fn as_warning(&self) -> Option<&str> {
        (self.severity == Severity::Warning).then_some(&self.text)
    }

    /// Returns a notice of the same severity, with what `reword` makes of its text.
    pub fn reworded(&self, reword: impl FnOnce(&str) -> String) -> Self {
        Self { severity: self.severity, text: reword(&self.text) }
    }
}

impl Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.severity {
            Severity::Note => f.write_str(&self.text),
            Severity::Warning => write!(f, "{WARNING_LABEL}{}", self.text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_warning_has_a_label() {
        assert_eq!(Notice::warning("few rows").to_string(), "warning: few rows");
        assert_eq!(Notice::note("few rows").to_string(), "few rows");
    }

    #[test]
    fn the_text_does_not_decide_the_severity() {
        assert_eq!(Notice::note("warning: a file's name").as_warning(), None);
        assert_eq!(Notice::warning("few rows").as_warning(), Some("few rows"));
    }

    #[test]
    fn rewording_keeps_the_severity() {
        let reword = |text: &str| text.replace("/tmp/a", "warning");
        assert_eq!(Notice::note("/tmp/a: b").reworded(reword), Notice::note("warning: b"));
        assert_eq!(Notice::warning("b").reworded(reword), Notice::warning("b"));
    }

    #[test]
    fn a_released_line_is_read_back() {
        for text in ["", "few rows", "a warning: b", "two\nlines"] {
            for notice in [Notice::note(text), Notice::warning(text)] {
                assert_eq!(Notice::from_line(&notice.to_string()), notice);
            }
        }
    }
}
