//! Tables without lines. On a narrow terminal, the least important columns are omitted.

use comfy_table::{Attribute, Cell, CellAlignment, ColumnConstraint, ContentArrangement, presets};

use super::{Colour, Style};

/// Table with rows of equal length.
pub(crate) struct Table {
    style: Style,
    columns: Vec<Column>,
    rows: Vec<Vec<Field>>,
}

struct Column {
    name: String,
    right: bool,
    /// 0 if the column is always shown. Higher ranks are omitted first.
    omission_rank: usize,
}

/// Text and colour of a cell.
#[derive(Clone)]
pub(crate) struct Field {
    text: String,
    colour: Option<Colour>,
}

impl<T: Into<String>> From<T> for Field {
    fn from(text: T) -> Self {
        Self { text: text.into(), colour: None }
    }
}

impl Field {
    pub(crate) fn new(text: impl Into<String>, colour: Colour) -> Self {
        Self { text: text.into(), colour: Some(colour) }
    }

    fn width(&self) -> usize {
        self.text.lines().map(|line| line.chars().count()).max().unwrap_or(0)
    }

    fn cell(&self, style: Style) -> Cell {
        let cell = Cell::new(&self.text);
        match self.colour.filter(|_| style.colour) {
            Some(Colour::Good) => cell.fg(comfy_table::Color::Green),
            Some(Colour::Bad) => cell.fg(comfy_table::Color::Red),
            Some(Colour::Waiting) => cell.fg(comfy_table::Color::Yellow),
            Some(Colour::Active) => cell.fg(comfy_table::Color::Cyan),
            Some(Colour::Quiet) => cell.add_attribute(Attribute::Dim),
            Some(Colour::Strong) => cell.add_attribute(Attribute::Bold),
            None => cell,
        }
    }
}

/// Minimum width that is reserved for the last column, which often has long text.
const LAST_MIN: usize = 24;
const GAP: u16 = 2;

impl Table {
    /// Creates a table with these column headings. A column with the prefix `?` is omitted if the
    /// terminal is too narrow, starting with the rightmost; those with `??` go before all others.
    /// A column with the prefix `>` is right-aligned.
    pub(crate) fn new(style: Style, columns: &[&str]) -> Self {
        let column = |heading: &&str| {
            let omission_rank = heading.bytes().take_while(|byte| *byte == b'?').count();
            let heading = &heading[omission_rank..];
            let name = heading.trim_start_matches('>').to_uppercase();
            Column { name, right: heading.starts_with('>'), omission_rank }
        };
        Self { style, columns: columns.iter().map(column).collect(), rows: Vec::new() }
    }

    pub(crate) fn row<const N: usize>(&mut self, fields: [Field; N]) {
        self.row_of(fields.into());
    }

    pub(crate) fn row_of(&mut self, fields: Vec<Field>) {
        debug_assert_eq!(fields.len(), self.columns.len());
        self.rows.push(fields);
    }

    /// Returns the table as text, or `empty` if it has no rows.
    pub(crate) fn text(&self, empty: &str) -> String {
        if self.rows.is_empty() {
            return self.style.paint(Colour::Quiet, empty);
        }
        let shown = self.shown();
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        if self.style.colour {
            table.enforce_styling();
        } else {
            table.force_no_tty();
        }
        if let Some(width) = self.style.width {
            table.set_width(width).set_content_arrangement(ContentArrangement::Dynamic);
        }
        let heading = |i: &usize| Cell::new(&self.columns[*i].name).add_attribute(Attribute::Dim);
        table.set_header(shown.iter().map(heading));
        for row in &self.rows {
            table.add_row(shown.iter().map(|i| row[*i].cell(self.style)));
        }
        for (at, i) in shown.iter().enumerate() {
            let Some(column) = table.column_mut(at) else { continue };
            let last = at + 1 == shown.len();
            column.set_padding((0, if last { 0 } else { GAP }));
            if self.columns[*i].right {
                column.set_cell_alignment(CellAlignment::Right);
            }
            if !last {
                column.set_constraint(ColumnConstraint::ContentWidth);
            }
        }
        table.lines().map(|line| line.trim_end().to_owned()).collect::<Vec<_>>().join("\n")
    }

    pub(crate) fn shows_last_column(&self) -> bool {
        self.shown().last().is_some_and(|last| last + 1 == self.columns.len())
    }

    /// Returns the headings of the columns that do not fit the width.
    pub(crate) fn omitted(&self) -> Vec<String> {
        let shown = self.shown();
        let omitted = self.columns.iter().enumerate().filter(|(i, _)| !shown.contains(i));
        omitted.map(|(_, column)| column.name.clone()).collect()
    }

    /// Returns the columns that fit the width.
    fn shown(&self) -> Vec<usize> {
        let mut shown: Vec<usize> = (0..self.columns.len()).collect();
        let Some(space) = self.style.width else { return shown };
        let width = |i: usize| {
            let cells = self.rows.iter().map(|row| row[i].width());
            cells.max().unwrap_or(0).max(self.columns[i].name.chars().count())
        };
        loop {
            let Some((last, others)) = shown.split_last() else { return shown };
            let gaps = others.len() * usize::from(GAP);
            let needed =
                others.iter().map(|i| width(*i)).sum::<usize>() + gaps + width(*last).min(LAST_MIN);
            if needed <= usize::from(space) {
                return shown;
            }
            let rank = |at: &usize| self.columns[shown[*at]].omission_rank;
            match (0..shown.len()).filter(|at| rank(at) > 0).max_by_key(rank) {
                Some(at) => _ = shown.remove(at),
                None => return shown,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_and_numbers_are_right_aligned() {
        let mut table = Table::new(Style::PLAIN, &["name", ">loss"]);
        table.row(["a".into(), "1.50".into()]);
        table.row(["longer".into(), "12.25".into()]);
        assert_eq!(table.text(""), "NAME     LOSS\na        1.50\nlonger  12.25");
        assert_eq!(Table::new(Style::PLAIN, &["name"]).text("none yet"), "none yet");
    }

    #[test]
    fn a_narrow_terminal_loses_the_least_important_columns() {
        let text = |width| {
            let style = Style { colour: false, width: Some(width) };
            let mut table = Table::new(style, &["a", "?b", "?>c", "d"]);
            table.row(["aaaa".into(), "bbbb".into(), "cccc".into(), "d d d".into()]);
            table.text("").lines().next().unwrap().to_owned()
        };
        assert_eq!(text(40), "A     B        C  D");
        assert_eq!(text(20), "A     B     D");
        assert_eq!(text(12), "A     D");
        assert_eq!(text(6), "A     D");
    }
}
