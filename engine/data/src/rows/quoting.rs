//! Recognition of tables that quote no cells, such as those of GLUE. In them, a sentence that begins
//! with a quotation mark opens no cell.
//!
//! The whole file decides, so that all of its rows are read in one way.

use std::collections::BTreeSet;
use std::io::BufRead;
use std::path::Path;

use fleetune_spec::Notice;

use super::Next;
use super::csv::{self, Dialect, NO_QUOTING};
use crate::Result;

/// Sign that a file quotes no cells. Each of its lines is a complete row without quoting.
#[derive(Clone, Copy, Debug)]
pub(super) enum Finding {
    /// With quoting, the record that begins in this line is an error.
    Refused { line: u64 },
    /// With quoting, the record that begins in this line takes up several lines.
    Joined { line: u64, lines: usize, is_clear: bool },
}

impl Finding {
    /// Reads a file without quoting and with it. `open` gives its text from the beginning. Other
    /// errors give no finding, and the reading of rows reports them when it comes to their place.
    pub(super) fn of<R: BufRead>(open: impl Fn() -> Result<R>, dialect: Dialect) -> Option<Self> {
        let (mut enclosed, mut stray, mut width) = (0_u64, 0_u64, None);
        // Lines that are empty or have a single text, as those within a quoted cell mostly are.
        let (mut thin, mut last) = (BTreeSet::new(), 0);
        let plain = csv::check(open().ok()?, dialect.unquoted(), |record| {
            thin.extend(last + 1..record.line + u64::from(record.filled() < 2));
            last = record.line;
            for cell in record.texts().filter(|cell| cell.contains('"')) {
                *(if is_enclosed(cell) { &mut enclosed } else { &mut stray }) += 1;
            }
            let is_header = width.is_none();
            width.get_or_insert(record.filled());
            if is_header && enclosed > 0 { Next::Stop } else { Next::Row }
        });
        if plain != Ok(Next::Row) {
            return None;
        }
        let (mut joined, mut swallowed, mut are_rows) = (None, 0, true);
        let quoted = csv::check(open().ok()?, dialect, |record| {
            let breaks: usize = record.texts().map(line_breaks).sum();
            if breaks > 0 {
                joined.get_or_insert((record.line, breaks + 1));
                swallowed += breaks;
                are_rows &= thin.range(record.line..=record.line + breaks as u64).next().is_none();
            }
            Next::Row
        });
        // A file whose marks mostly enclose cells does quote them, and is damaged.
        let is_plain = stray >= enclosed;
        match (quoted, joined) {
            (Err(Some(line)), _) if is_plain => Some(Self::Refused { line }),
            // Any line is a complete row of one column.
            (Ok(_), Some((line, lines))) if width > Some(1) => {
                // Two lines of prose may well have one comma each.
                let is_clear = is_plain && are_rows && (dialect.has_tabs() || swallowed > 1);
                Some(Self::Joined { line, lines, is_clear })
            }
            _ => None,
        }
    }

    /// Returns whether the file is read without quoting. With `keeps_joined_rows`, only one is that
    /// cannot be read otherwise.
    pub(super) fn ends_quoting(self, keeps_joined_rows: bool) -> bool {
        matches!(self, Self::Refused { .. }) || self.is_clear() && !keeps_joined_rows
    }

    pub(super) fn is_clear(self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Joined { is_clear: true, .. })
    }

    /// Says where the file shows it.
    pub(super) fn evidence(self, path: &Path) -> String {
        let path = path.display();
        match self {
            Self::Refused { line } => format!(
                "{path}: line {line}: a quotation mark encloses no cell, and every line is a \
                 complete row without quoting"
            ),
            Self::Joined { line, lines, .. } => format!(
                "{path}: line {line}: quotation marks make one row of {lines} lines that are each \
                 a complete row"
            ),
        }
    }

    pub(super) fn notice(self, path: &Path, keeps_joined_rows: bool) -> Notice {
        let evidence = self.evidence(path);
        match self {
            Self::Refused { .. } => Notice::note(format!(
                "{evidence}, so all quotation marks are read as text; `dataset_quoting: true` \
                 refuses such a file"
            )),
            Self::Joined { .. } if self.ends_quoting(keeps_joined_rows) => Notice::note(format!(
                "{evidence}, so all quotation marks are read as text; `dataset_quoting: true` \
                 joins the lines"
            )),
            Self::Joined { .. } => Notice::warning(format!(
                "{evidence}; {NO_QUOTING}, or else set `dataset_quoting: true`"
            )),
        }
    }
}

/// Returns whether a cell is written as RFC 4180 quotes one.
fn is_enclosed(cell: &str) -> bool {
    let inner = cell.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    inner.is_some_and(|inner| !inner.replace("\"\"", "").contains('"'))
}

fn line_breaks(cell: &str) -> usize {
    cell.matches('\n').count().max(cell.matches('\r').count())
}
