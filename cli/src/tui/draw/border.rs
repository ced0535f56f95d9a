//! Borders of panels. The upper one holds the title and the headings, which saves two lines.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Style, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Block, BorderType, Borders, Widget};

use super::text::width_of;

/// Lines around a panel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Border {
    /// Only above it, for small screens.
    Rule,
    Box,
}

impl Border {
    /// Returns the number of lines that it takes.
    pub(super) fn height(self) -> u16 {
        match self {
            Self::Rule => 1,
            Self::Box => 2,
        }
    }

    /// Returns the part of a panel that holds its content.
    pub(super) fn inner(self, panel: Rect) -> Rect {
        let margin = if self == Self::Box { 2 } else { 0 };
        Rect {
            x: panel.x + margin,
            y: panel.y + 1,
            width: panel.width.saturating_sub(2 * margin),
            height: panel.height.saturating_sub(self.height()),
        }
    }

    /// Draws the border with labels, each at its distance from the left of the content. `remark`
    /// stands at the right, in place of the labels that reach it.
    pub(super) fn draw(
        self,
        buffer: &mut Buffer,
        panel: Rect,
        labels: &[(usize, Line<'_>)],
        remark: &str,
    ) {
        if panel.is_empty() {
            return;
        }
        let sides = if self == Self::Box { Borders::ALL } else { Borders::TOP };
        let block = Block::new().borders(sides).border_type(BorderType::Rounded);
        block.border_style(Style::new().dim()).render(panel, buffer);
        let inner = self.inner(panel);
        let mut write = |offset: usize, label: &Line<'_>| {
            let x = inner.x + offset as u16;
            let width = width_of(label) as u16;
            let left = x.saturating_sub(1).max(panel.x);
            let right = (x + width + 1).min(panel.right());
            let blank = " ".repeat(usize::from(right.saturating_sub(left)));
            buffer.set_string(left, panel.y, blank, Style::reset());
            buffer.set_line(x, panel.y, label, width);
        };
        let mut available = usize::from(inner.width);
        if !remark.is_empty() && remark.len() + 2 <= available {
            write(available - remark.len(), &Line::from(remark.bold()));
            available -= remark.len() + 2;
        }
        for (offset, label) in labels.iter().filter(|(at, label)| at + width_of(label) <= available)
        {
            write(*offset, label);
        }
    }
}
