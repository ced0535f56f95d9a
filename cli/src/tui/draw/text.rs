//! Width of styled text, in the cells of the terminal.

use ratatui::buffer::CellWidth;
use ratatui::style::Style;
use ratatui::text::{Line, Span};

/// Stands for a value that is not known.
pub(super) const UNKNOWN: &str = "–";

/// Returns the number of cells that a buffer fills with a line.
pub(super) fn width_of(line: &Line<'_>) -> usize {
    line.styled_graphemes(Style::new()).map(|it| usize::from(it.symbol.cell_width())).sum()
}

/// Shortens a line to a number of cells. An ellipsis shows that text was removed.
pub(super) fn shortened(line: Line<'static>, width: usize) -> Line<'static> {
    if width_of(&line) <= width {
        return line;
    }
    let Some(mut left) = width.checked_sub(1) else { return Line::default() };
    let mut spans: Vec<Span<'static>> = Vec::new();
    for grapheme in line.styled_graphemes(Style::new()) {
        let Some(rest) = left.checked_sub(usize::from(grapheme.symbol.cell_width())) else { break };
        left = rest;
        spans.push(Span::styled(grapheme.symbol.to_owned(), grapheme.style));
    }
    spans.push("…".into());
    Line::from(spans)
}

/// Returns a text as a cell, or a dash without one.
pub(super) fn or_dash(text: Option<String>) -> Line<'static> {
    Line::from(text.unwrap_or_else(|| UNKNOWN.to_owned()))
}

/// Joins parts with commas.
pub(super) fn listed(parts: impl IntoIterator<Item = Span<'static>>) -> Line<'static> {
    let separated = parts.into_iter().flat_map(|part| [Span::raw(", "), part]);
    Line::from(separated.skip(1).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_and_combined_characters_are_cut_whole() {
        let cut = |text: &'static str, width| shortened(Line::from(text), width).to_string();
        assert_eq!(cut("漢字漢字", 8), "漢字漢字");
        assert_eq!(cut("漢字漢字", 6), "漢字…");
        assert_eq!(cut("e\u{301}e\u{301}e\u{301}", 2), "e\u{301}…");
        assert_eq!(cut("abc", 0), "");
    }
}
