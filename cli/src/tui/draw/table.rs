//! Tables in panels. The first heading names the panel.

use std::ops::Range;

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Style, Stylize};
use ratatui::text::Line;

use super::border::Border;
use super::text::{UNKNOWN, shortened, width_of};
use crate::output::thousands;

/// Cells between two columns.
const GAP: usize = 2;

/// Column of a table.
pub(super) struct Column {
    name: &'static str,
    is_right_aligned: bool,
    /// Width to which its texts are shortened before any column is dropped.
    width_min: usize,
    /// The column with the highest rank is dropped first; one with 0 never is.
    rank: u8,
}

impl Column {
    pub(super) const fn text(name: &'static str, width_min: usize, rank: u8) -> Self {
        Self { name, is_right_aligned: false, width_min, rank }
    }

    /// Returns a column that means nothing in part, such as a bar.
    pub(super) const fn whole(name: &'static str, rank: u8) -> Self {
        Self::text(name, usize::MAX, rank)
    }

    pub(super) const fn number(name: &'static str, rank: u8) -> Self {
        Self { name, is_right_aligned: true, width_min: usize::MAX, rank }
    }
}

/// Place of a column that is shown.
#[derive(Debug)]
struct Slot {
    column: usize,
    /// Distance from the left of the table.
    offset: usize,
    width: usize,
}

/// Places columns within `available` cells, with [`GAP`] between them. A column that can be dropped
/// needs a value in some row.
fn slots(columns: &[Column], rows: &[Vec<Line<'static>>], available: usize) -> Vec<Slot> {
    let need = |at: usize| {
        rows.iter().map(|row| width_of(&row[at])).fold(columns[at].name.len(), usize::max)
    };
    let needs: Vec<usize> = (0..columns.len()).map(need).collect();
    let is_blank = |cell: &Line<'_>| cell.iter().all(|it| ["", UNKNOWN].contains(&&*it.content));
    let is_used = |at: &usize| columns[*at].rank == 0 || rows.iter().any(|it| !is_blank(&it[*at]));
    let narrowest = |column: usize| {
        let width_min = columns[column].width_min.max(columns[column].name.len());
        Slot { column, offset: 0, width: needs[column].min(width_min) }
    };
    let mut slots: Vec<Slot> = (0..columns.len()).filter(is_used).map(narrowest).collect();
    let total =
        |slots: &[Slot]| slots.iter().map(|it| it.width + GAP).sum::<usize>().saturating_sub(GAP);
    while total(&slots) > available {
        let rank = |at: &usize| columns[slots[*at].column].rank;
        let dropped = (0..slots.len()).filter(|at| rank(at) > 0).max_by_key(rank);
        let widest = (0..slots.len()).max_by_key(|at| slots[*at].width);
        match (dropped, widest) {
            (Some(at), _) => _ = slots.remove(at),
            (None, Some(at)) if slots[at].width > 1 => slots[at].width -= 1,
            _ => _ = slots.pop(),
        }
    }
    // The narrowest of the shortened columns grows, so that one long text does not take it all.
    for _ in total(&slots)..available {
        let short = slots.iter_mut().filter(|slot| slot.width < needs[slot.column]);
        let Some(slot) = short.min_by_key(|slot| slot.width) else { break };
        slot.width += 1;
    }
    let mut offset = 0;
    for slot in &mut slots {
        slot.offset = offset;
        offset += slot.width + GAP;
    }
    slots
}

/// Returns the cells of a column for some rows, within a width.
type Fitted<'a> = Box<dyn Fn(Range<usize>, usize) -> Vec<Line<'static>> + 'a>;

/// Rows with their columns. Only the cells of visible rows are created.
pub(super) struct Table<'a> {
    columns: &'static [Column],
    pub(super) rows: usize,
    cells: Box<dyn Fn(usize) -> Vec<Line<'static>> + 'a>,
    /// Column whose cells are not cut at their end, with their shorter forms.
    fitted: Option<(usize, Fitted<'a>)>,
}

impl<'a> Table<'a> {
    pub(super) fn new<const N: usize>(
        columns: &'static [Column; N],
        rows: usize,
        cells: impl Fn(usize) -> [Line<'static>; N] + 'a,
    ) -> Self {
        Self { columns, rows, cells: Box::new(move |row| Vec::from(cells(row))), fitted: None }
    }

    /// Lets `cells` make the cells of the column `name` again, once its width is known.
    pub(super) fn fitting(
        self,
        name: &str,
        cells: impl Fn(Range<usize>, usize) -> Vec<Line<'static>> + 'a,
    ) -> Self {
        let column = self.columns.iter().position(|column| column.name == name);
        let cells: Fitted<'a> = Box::new(cells);
        Self { fitted: column.map(|column| (column, cells)), ..self }
    }

    /// Draws the table as a panel, scrolled so that the chosen row is visible.
    pub(super) fn draw(
        &self,
        buffer: &mut Buffer,
        panel: Rect,
        border: Border,
        chosen: Option<usize>,
    ) {
        let inner = border.inner(panel);
        let visible = self.rows.min(usize::from(inner.height));
        if visible == 0 {
            return;
        }
        let first = chosen.map_or(0, |row| (row + 1).saturating_sub(visible));
        let mut rows: Vec<_> = (first..first + visible).map(|row| (self.cells)(row)).collect();
        let slots = slots(self.columns, &rows, usize::from(inner.width));
        if let Some((column, cells)) = &self.fitted
            && let Some(slot) = slots.iter().find(|slot| slot.column == *column)
        {
            for (row, cell) in rows.iter_mut().zip(cells(first..first + visible, slot.width)) {
                row[*column] = cell;
            }
        }
        let placed = |line: Line<'static>, slot: &Slot| {
            let line = shortened(line, slot.width);
            let is_right_aligned = self.columns[slot.column].is_right_aligned;
            let indent = if is_right_aligned { slot.width - width_of(&line) } else { 0 };
            (slot.offset + indent, line)
        };
        let heading = |slot: &Slot| {
            let name = self.columns[slot.column].name;
            placed(Line::from(if slot.column == 0 { name.bold() } else { name.dim() }), slot)
        };
        let headings: Vec<_> = slots.iter().map(heading).collect();
        let more = match self.rows - visible {
            0 => String::new(),
            hidden => format!("{} more", thousands(hidden as u64)),
        };
        border.draw(buffer, panel, &headings, &more);
        for (y, mut row) in (inner.y..).zip(rows) {
            for slot in &slots {
                let (offset, line) = placed(std::mem::take(&mut row[slot.column]), slot);
                buffer.set_line(inner.x + offset as u16, y, &line, slot.width as u16);
            }
        }
        if let Some(row) = chosen {
            let line = Rect { y: inner.y + (row - first) as u16, height: 1, ..inner };
            // Coloured text would become coloured patches.
            buffer.set_style(line, Style::reset().reversed());
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{ProptestConfig, prop, prop_assert, proptest};
    use proptest::test_runner::RngSeed;

    use super::*;

    const COLUMNS: [Column; 5] = [
        Column::whole("ID", 0),
        Column::text("NAME", 6, 0),
        Column::number("A", 2),
        Column::number("B", 1),
        Column::text("STATE", 8, 0),
    ];

    #[test]
    fn texts_are_shortened_and_then_columns_leave_by_rank() {
        let widths = |cells: [&'static str; 5], available| {
            let slots = slots(&COLUMNS, &[Vec::from(cells.map(Line::from))], available);
            Vec::from_iter(slots.iter().map(|slot| (slot.column, slot.width)))
        };
        let row = ["7", "a-long-name", "123", "456", "runs"];
        assert_eq!(widths(row, 80), [(0, 2), (1, 11), (2, 3), (3, 3), (4, 5)]);
        assert_eq!(widths(row, 27), [(0, 2), (1, 6), (2, 3), (3, 3), (4, 5)]);
        assert_eq!(widths(row, 26), [(0, 2), (1, 10), (3, 3), (4, 5)]);
        assert_eq!(widths(["7", "a", UNKNOWN, "", ""], 80), [(0, 2), (1, 4), (4, 5)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 200,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn all_cells_have_a_gap_and_stay_in_the_table(
            texts in prop::collection::vec("[a漢🙂\u{301}\u{ff9e}]{0,40}", 5),
            available in 0..250usize,
        ) {
            let row: Vec<Line<'static>> = texts.into_iter().map(Line::from).collect();
            let mut free = 0;
            for slot in slots(&COLUMNS, std::slice::from_ref(&row), available) {
                let cell = shortened(row[slot.column].clone(), slot.width);
                prop_assert!(width_of(&cell) <= slot.width);
                prop_assert!(slot.offset >= free && slot.offset + slot.width <= available);
                free = slot.offset + slot.width + GAP;
            }
        }
    }
}
