//! The last rows of a terminal, which show progress and leave nothing behind.
//!
//! The rows are shared by all threads of the process. Every write of [`Output`](super::Output)
//! passes [`above`], so a note or a result never lands inside them.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Mutex, MutexGuard, PoisonError};

static LIVE: Mutex<LiveRows> = Mutex::new(LiveRows::new());

const ERASE_ROW: &str = "\x1b[2K";
const UP_ONE_ROW: &str = "\x1b[1A";

/// Rows that are each narrower than the terminal.
struct LiveRows {
    /// Rows of each progress bar, by the bar's number.
    bars: BTreeMap<u64, Vec<String>>,
    /// Rows below the bars, which last until the next output.
    status: Vec<String>,
    /// Number of rows on the screen. The cursor is in the last one.
    drawn: usize,
    /// Whether the last output has not ended its line, which drawing would erase.
    is_line_open: bool,
}

impl LiveRows {
    const fn new() -> Self {
        Self { bars: BTreeMap::new(), status: Vec::new(), drawn: 0, is_line_open: false }
    }

    /// Returns the codes that remove the rows from the screen.
    fn erase(&mut self) -> String {
        match std::mem::take(&mut self.drawn) {
            0 => String::new(),
            rows => format!("\r{}", vec![ERASE_ROW; rows].join(UP_ONE_ROW)),
        }
    }

    /// Returns the codes that replace the rows on the screen by the current ones.
    fn redraw(&mut self) -> String {
        let erase = self.erase();
        if self.is_line_open {
            return erase;
        }
        let rows = self.bars.values().flatten().chain(&self.status);
        let rows = Vec::from_iter(rows.map(String::as_str));
        self.drawn = rows.len();
        erase + &rows.join("\n")
    }
}

fn live() -> MutexGuard<'static, LiveRows> {
    LIVE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn send(codes: &str) {
    // Progress is not worth an error.
    let _ = std::io::stderr().write_all(codes.as_bytes());
}

/// Calls `write`, which prints `text`, while the rows are off the screen.
pub(super) fn above<T>(text: &str, write: impl FnOnce() -> T) -> T {
    let mut live = live();
    send(&live.erase());
    let written = write();
    live.status.clear();
    if !text.is_empty() {
        live.is_line_open = !text.ends_with('\n');
    }
    send(&live.redraw());
    written
}

/// Sets the rows of a bar; none remove the bar.
pub(super) fn set_bar(number: u64, rows: Vec<String>) {
    let mut live = live();
    if rows.is_empty() {
        live.bars.remove(&number);
    } else {
        live.bars.insert(number, rows);
    }
    send(&live.redraw());
}

/// Sets the rows below the bars.
pub(super) fn set_status(rows: Vec<String>) {
    let mut live = live();
    if live.status != rows {
        live.status = rows;
        send(&live.redraw());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_drawn_row_is_erased_once() {
        let mut live = LiveRows::new();
        assert_eq!(live.redraw(), "", "a pipe gets no codes");
        live.bars.insert(0, vec!["bar".into()]);
        live.status = vec!["loading".into()];
        assert_eq!(live.redraw(), "bar\nloading");
        live.status.clear();
        assert_eq!(live.redraw(), "\r\x1b[2K\x1b[1A\x1b[2Kbar");
        assert_eq!([live.erase(), live.erase()], ["\r\x1b[2K", ""]);
    }

    #[test]
    fn streamed_text_and_questions_are_never_drawn_over() {
        let status = vec!["loading".into()];
        let mut live = LiveRows { status, is_line_open: true, ..LiveRows::new() };
        assert_eq!([live.redraw(), live.erase()], ["", ""]);
    }
}
