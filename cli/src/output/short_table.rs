//! The short table of means and deviations at a terminal.

use fleetune_scheduler::compare::short_table::ShortTable;
use fleetune_scheduler::compare::study::Study;

use super::{Style, Table};

pub(crate) fn short_table(study: &Study, style: Style) -> String {
    let short = ShortTable::of(study);
    let ((mut headings, rows), names) = (short.plain(), short.name_columns());
    // A narrow terminal keeps the main score.
    for heading in headings.iter_mut().skip(names + 2) {
        heading.insert(0, '?');
    }
    for key in &mut headings[1..names] {
        key.insert(0, '=');
    }
    headings[names].insert(0, '>');
    let mut table = Table::new(style, &Vec::from_iter(headings.iter().map(String::as_str)));
    for row in rows {
        table.row_of(row.into_iter().map(Into::into).collect());
    }
    table.text("")
}
