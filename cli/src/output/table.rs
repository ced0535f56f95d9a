//! Tables without lines.
//!
//! On a narrow terminal, a table first omits the optional columns that do not tell its rows apart, and
//! then the least important ones. It then shortens its recipe keys, and wraps its cells at spaces.

use std::ops::Range;

use comfy_table::{Attribute, Cell, CellAlignment, presets};
use fleetune_scheduler::compare::value_texts::{MISSING, in_one_notation};

use super::labels::{KeyColumn, Layout, shorten, widest};
use super::text::{width_of, wrapped};
use super::{Colour, Style};

/// Table with rows of equal length.
#[derive(Clone)]
pub(crate) struct Table {
    style: Style,
    columns: Vec<Column>,
    rows: Vec<Vec<Field>>,
}

#[derive(Clone)]
struct Column {
    name: String,
    right: bool,
    /// Recipe key whose values the column has.
    key: Option<String>,
    /// 0 if the column is always shown. Higher ranks are omitted first.
    omission_rank: usize,
    /// Whether it is omitted first, whatever its rank, if most rows have no value in it.
    needs_values: bool,
}

/// Text of a table, and the lines that each row has in it.
pub(crate) struct Rendered {
    pub(crate) text: String,
    pub(crate) rows: Vec<Range<usize>>,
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

    fn cell(&self, lines: &[String], style: Style) -> Cell {
        let cell = Cell::new(lines.join("\n"));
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
/// Length from which a word, such as a path, has no claim to a column of its own width.
const WORD_MAX: usize = 48;
const GAP: u16 = 2;

/// Returns the width of the widest part of a text between `separators`.
fn widest_part(text: &str, separators: &[char]) -> usize {
    text.split(separators).map(width_of).max().unwrap_or(0)
}

fn gaps(columns: usize) -> usize {
    columns.saturating_sub(1) * usize::from(GAP)
}

impl Table {
    /// Creates a table with these column headings. A column with the prefix `?` is omitted if the
    /// terminal is too narrow, starting with the rightmost; those with `??` go before all others.
    /// Among them, a column with the same text in every row goes first. So does one with `~` before
    /// its other prefixes, if most rows have no value in it.
    /// A column with the prefix `>` is right-aligned, and one with `=` has the values of that recipe key.
    pub(crate) fn new(style: Style, columns: &[&str]) -> Self {
        let column = |heading: &&str| {
            let needs_values = heading.starts_with('~');
            let heading = &heading[usize::from(needs_values)..];
            let omission_rank = heading.bytes().take_while(|byte| *byte == b'?').count();
            let heading = &heading[omission_rank..];
            let key = heading.strip_prefix('=');
            let name = key.unwrap_or_else(|| heading.trim_start_matches('>')).to_uppercase();
            Column {
                name,
                right: heading.starts_with('>'),
                key: key.map(String::from),
                omission_rank,
                needs_values,
            }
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
        self.rendered(empty).text
    }

    /// Returns the text of the table, and the lines that each row has.
    pub(crate) fn rendered(&self, empty: &str) -> Rendered {
        if self.rows.is_empty() {
            return Rendered { text: self.style.paint(Colour::Quiet, empty), rows: Vec::new() };
        }
        let Some(short) = self.for_terminal() else { return self.drawn() };
        let mut rendered = short.drawn();
        for line in short.key_legend() {
            rendered.text += &format!("\n{}", self.style.paint(Colour::Quiet, &line));
        }
        rendered
    }

    pub(crate) fn shows_last_column(&self) -> bool {
        self.shown_when_fitted().last().is_some_and(|last| last + 1 == self.columns.len())
    }

    /// Returns the headings of the columns that do not fit the width.
    pub(crate) fn omitted(&self) -> Vec<String> {
        let shown = self.shown_when_fitted();
        let omitted = self.columns.iter().enumerate().filter(|(i, _)| !shown.contains(i));
        omitted.map(|(_, column)| column.name.clone()).collect()
    }

    /// Returns whether the columns that are always shown fit the width, if need be with short keys.
    pub(crate) fn fits(&self) -> bool {
        self.for_terminal().as_ref().unwrap_or(self).excess() == 0
    }

    fn shown_when_fitted(&self) -> Vec<usize> {
        self.for_terminal().as_ref().unwrap_or(self).shown()
    }

    fn drawn(&self) -> Rendered {
        let shown = self.shown();
        let widths = self.widths(&shown);
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        if self.style.colour {
            table.enforce_styling();
        } else {
            table.force_no_tty();
        }
        let lines_of = |texts: Vec<&str>| {
            Vec::from_iter(
                texts.into_iter().zip(&widths).map(|(text, width)| wrapped(text, *width)),
            )
        };
        let height = |cells: &[Vec<String>]| cells.iter().map(Vec::len).max().unwrap_or(1);
        let headings = lines_of(shown.iter().map(|i| self.columns[*i].name.as_str()).collect());
        let heading =
            |lines: &Vec<String>| Cell::new(lines.join("\n")).add_attribute(Attribute::Dim);
        table.set_header(headings.iter().map(heading));
        let (mut rows, mut line) = (Vec::new(), height(&headings));
        for row in &self.rows {
            let cells = lines_of(shown.iter().map(|i| row[*i].text.as_str()).collect());
            table.add_row(
                shown.iter().zip(&cells).map(|(i, lines)| row[*i].cell(lines, self.style)),
            );
            rows.push(line..line + height(&cells));
            line += height(&cells);
        }
        for (at, i) in shown.iter().enumerate() {
            let Some(column) = table.column_mut(at) else { continue };
            column.set_padding((0, if at + 1 == shown.len() { 0 } else { GAP }));
            if self.columns[*i].right {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        let lines = Vec::from_iter(table.lines().map(|line| line.trim_end().to_owned()));
        Rendered { text: lines.join("\n"), rows }
    }

    /// Returns the width of a column whose cells end their lines at `separators`.
    fn width_with(&self, column: usize, separators: &[char]) -> usize {
        let Column { name, right, .. } = &self.columns[column];
        // A number stays with its unit.
        let in_cells = if *right { &['\n'] } else { separators };
        let cells = self.rows.iter().map(|row| widest_part(&row[column].text, in_cells));
        cells.fold(widest_part(name, separators), usize::max)
    }

    fn width(&self, column: usize) -> usize {
        self.width_with(column, &['\n'])
    }

    /// Returns the least width at which a column breaks no word.
    fn word_width(&self, column: usize) -> usize {
        self.width_with(column, &['\n', ' '])
    }

    /// Returns the width that the last column claims.
    fn last_width(&self, column: usize) -> usize {
        self.width(column).min(LAST_MIN).max(self.word_width(column).min(WORD_MAX))
    }

    /// Returns the width of a table with these columns, of which only the last wraps.
    fn needed(&self, columns: &[usize]) -> usize {
        let Some((last, others)) = columns.split_last() else { return 0 };
        let others: usize = others.iter().map(|i| self.width(*i)).sum();
        others + gaps(columns.len()) + self.last_width(*last)
    }

    /// Returns the key by which columns are omitted, the largest first; `None` if it always stays.
    fn omission_order(&self, column: usize) -> Option<(bool, usize)> {
        let Column { omission_rank, needs_values, .. } = self.columns[column];
        let cells = Vec::from_iter(self.rows.iter().map(|row| row[column].text.as_str()));
        let empty = cells.iter().filter(|text| ["", MISSING].contains(*text)).count();
        let is_mostly_empty = needs_values && 2 * empty > cells.len();
        let is_constant = cells.iter().all(|text| *text == cells[0]);
        (omission_rank > 0 || is_mostly_empty)
            .then_some((is_mostly_empty || is_constant, omission_rank))
    }

    /// Returns the columns that fit the width.
    fn shown(&self) -> Vec<usize> {
        let mut shown: Vec<usize> = (0..self.columns.len()).collect();
        let Some(space) = self.style.width else { return shown };
        while self.needed(&shown) > usize::from(space) {
            let order = |at: usize| Some((self.omission_order(shown[at])?, at));
            let Some((_, at)) = (0..shown.len()).filter_map(order).max() else { break };
            shown.remove(at);
        }
        shown
    }

    /// Returns by how much the columns that are always shown are too wide.
    fn excess(&self) -> usize {
        let space = self.style.columns();
        self.needed(&self.shown()).saturating_sub(space)
    }

    /// Returns the width of each shown column. The last wraps first, and then the widest. Only a word of
    /// more than [`LAST_MIN`] letters in the last column is ever broken.
    fn widths(&self, shown: &[usize]) -> Vec<usize> {
        let (Some(space), Some(&last)) = (self.style.width, shown.last()) else {
            return vec![usize::MAX; shown.len()];
        };
        let space = usize::from(space).saturating_sub(gaps(shown.len()));
        let mut widths = Vec::from_iter(shown.iter().map(|i| self.width(*i)));
        let with_last = |mut floors: Vec<usize>, floor: usize| {
            floors[shown.len() - 1] = floor;
            floors
        };
        let words = Vec::from_iter(shown.iter().map(|i| self.word_width(*i)));
        let rounds = [
            with_last(widths.clone(), self.last_width(last)),
            with_last(words.clone(), self.word_width(last).min(WORD_MAX)),
            with_last(words, self.word_width(last).min(LAST_MIN)),
        ];
        for floors in rounds {
            for _ in space..widths.iter().sum() {
                let can_shrink = (0..widths.len()).filter(|at| widths[*at] > floors[*at]);
                let Some(widest) = can_shrink.max_by_key(|at| widths[*at]) else { break };
                widths[widest] -= 1;
            }
        }
        widths
    }

    /// Returns the table with one notation for each key, and shortened if need be; `None` in a pipe, or if it
    /// has no keys.
    fn for_terminal(&self) -> Option<Self> {
        if self.style.width.is_none() || self.columns.iter().all(|column| column.key.is_none()) {
            return None;
        }
        let mut even = self.clone();
        for place in (0..self.columns.len()).filter(|place| self.columns[*place].key.is_some()) {
            even.set_texts(place, in_one_notation(self.texts(place)));
        }
        Some(if even.excess() == 0 { even } else { even.with_short_keys() })
    }

    fn texts(&self, column: usize) -> Vec<String> {
        self.rows.iter().map(|row| row[column].text.clone()).collect()
    }

    fn set_texts(&mut self, column: usize, texts: Vec<String>) {
        for (row, text) in self.rows.iter_mut().zip(texts) {
            row[column].text = text;
        }
    }

    /// Returns the table with shorter keys and values.
    fn with_short_keys(&self) -> Self {
        let (mut places, mut keys) = (Vec::new(), Vec::new());
        for (place, column) in self.columns.iter().enumerate() {
            let Some(key) = &column.key else { continue };
            let values = self.texts(place);
            places.push(place);
            keys.push(KeyColumn { key: key.clone(), name: key.clone(), values });
        }
        let shown = self.shown();
        let claim =
            |i: &usize| if shown.last() == Some(i) { self.last_width(*i) } else { self.width(*i) };
        let room = places.iter().map(claim).sum::<usize>().saturating_sub(self.excess());
        shorten(&mut keys, Layout::Columns, room);
        let mut short = self.clone();
        for (place, KeyColumn { key, name, values }) in places.into_iter().zip(keys) {
            if width_of(&key) > widest(&values) {
                short.columns[place].name = name.to_uppercase();
            }
            short.set_texts(place, values);
        }
        short
    }

    /// Returns the lines that spell out the short keys.
    fn key_legend(&self) -> Vec<String> {
        let meaning = |Column { name, key, .. }: &Column| {
            key.as_ref()
                .filter(|key| key.to_uppercase() != *name)
                .map(|key| format!("{name}={key}"))
        };
        let meanings = Vec::from_iter(self.columns.iter().filter_map(meaning));
        if meanings.is_empty() {
            return Vec::new();
        }
        wrapped(&format!("({})", meanings.join(", ")), self.style.columns())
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

    fn narrow(width: u16, columns: &[&str], rows: &[&[&str]]) -> Table {
        let mut table = Table::new(Style { colour: false, width: Some(width) }, columns);
        for row in rows {
            table.row_of(row.iter().map(|text| Field::from(*text)).collect());
        }
        table
    }

    #[test]
    fn the_columns_that_tell_rows_apart_stay_longest() {
        let columns = ["job", "~>gain", "~>loss", "?base", "?left", "??data"];
        let rows: [&[&str]; 3] = [
            &["1", "0.5", "1.5", "qwen", "1 h", "jan"],
            &["2", "–", "1.2", "qwen", "–", "feb"],
            &["3", "–", "–", "qwen", "–", "mar"],
        ];
        let omitted = |width| narrow(width, &columns, &rows).omitted().join(" ");
        assert_eq!(
            [33, 27, 21, 15, 3].map(omitted),
            ["", "BASE", "GAIN BASE", "GAIN BASE DATA", "GAIN BASE LEFT DATA"]
        );
    }

    #[test]
    fn keys_are_shortened_before_values_and_spelt_out_below() {
        let columns = ["=model_name_or_path", "=learning_rate", "phase"];
        let rows: [&[&str]; 2] =
            [&["org/small", "0.0001", "succeeded"], &["org/large", "0.0003", "running"]];
        let text = |width| narrow(width, &columns, &rows).text("");
        assert!(text(44).starts_with("MODEL_NAME_OR_PATH  LEARNING_RATE  PHASE\n"));
        assert_eq!(
            text(43),
            "MODEL      LR      PHASE\n\
             org/small  0.0001  succeeded\n\
             org/large  0.0003  running\n\
             (MODEL=model_name_or_path,\nLR=learning_rate)"
        );
        assert_eq!(text(27).lines().nth(1), Some("small  1e-4  succeeded"));
    }

    #[test]
    fn a_terminal_has_one_notation_for_a_key_and_a_pipe_has_the_values_as_given() {
        let table = narrow(80, &["=beta"], &[&["1e-4"], &["0.001"]]);
        assert_eq!(table.text(""), "BETA\n1e-4\n1e-3");
        assert_eq!(Table { style: Style::PLAIN, ..table }.text(""), "BETA\n1e-4\n0.001");
    }

    #[test]
    fn cells_wrap_at_spaces_and_no_word_is_broken() {
        let rows: [&[&str]; 2] = [&["in 2 h or 3 h", "succeeded"], &["now", "failed"]];
        let Rendered { text, rows: lines } = narrow(18, &["end", "phase"], &rows).rendered("");
        assert_eq!(text, "END     PHASE\nin 2 h  succeeded\nor 3 h\nnow     failed");
        assert_eq!(lines, [1..3, 3..4]);
        assert!(narrow(5, &["end", "phase"], &rows).text("").contains("succeeded"));
    }
}
