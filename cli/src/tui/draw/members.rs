//! Lines about the coordinators, above the overview.

use ratatui::style::Stylize;
use ratatui::text::{Line, Span};

use super::BAD;
use crate::output::sanitize_line;
use crate::tui::members::MemberNote;

const HEADING: &str = "COORDINATORS";
const GAP: &str = "   ";

/// Returns as few lines of `width` columns as hold all notes; none without notes.
pub(super) fn lines(notes: &[MemberNote], width: u16) -> Vec<Line<'static>> {
    let mut lines: Vec<Line<'static>> = Vec::new();
    for note in notes {
        let text = Span::from(format!("{GAP}{}", sanitize_line(&note.text)));
        let text = if note.is_problem { text.fg(BAD) } else { text };
        match lines.last_mut() {
            Some(line) if line.width() + text.width() <= usize::from(width) => line.push_span(text),
            Some(_) => lines.push(vec![" ".repeat(HEADING.len()).into(), text].into()),
            None => lines.push(vec![HEADING.bold(), text].into()),
        }
    }
    lines
}
