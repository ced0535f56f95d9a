//! Progress of one task: a bar at a terminal, and otherwise the lines that [`Verbosity`] keeps.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fleetune_shared::ByteSize;

use super::verbosity::{COUNTER_PAUSE, Verbosity};
use super::{Colour, Mode, Output, Topic, bar, live};

const BAR_COLUMNS: usize = 24;
/// Time in which a bar that looks the same is not drawn again for its numbers.
const DRAW_PAUSE: Duration = Duration::from_millis(50);
/// Time after which a transfer gets its first line.
const TRANSFER_PAUSE: Duration = Duration::from_secs(2);

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// Unit of the progress.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Steps,
    Bytes,
}

/// Amount of finished work.
#[derive(Default)]
struct Count {
    done: u64,
    total: u64,
    message: String,
}

impl Count {
    fn bar(&self) -> String {
        bar(self.done as f64 / self.total as f64, BAR_COLUMNS)
    }
}

/// Counter of one task.
pub(crate) struct Progress {
    /// Key of the bar among the live rows.
    number: u64,
    output: Output,
    name: String,
    unit: Unit,
    /// Absent until the task has a length.
    count: Option<Count>,
    /// Text below the bar.
    remark: Option<String>,
    /// Step and text of an evaluation that no line has shown.
    evaluation: Option<(u64, String)>,
    /// Time of the last line, or of the last drawing of the bar.
    shown_at: Instant,
    /// Count in the last line.
    printed: Option<u64>,
}

impl Progress {
    /// Creates a progress bar that counts steps.
    pub(crate) fn steps(output: &Output, name: &str) -> Self {
        Self::new(output, name, Unit::Steps)
    }

    /// Creates a progress bar that counts bytes.
    pub(crate) fn bytes(output: &Output, name: &str) -> Self {
        Self::new(output, name, Unit::Bytes)
    }

    fn new(output: &Output, name: &str, unit: Unit) -> Self {
        Self {
            number: NEXT_NUMBER.fetch_add(1, Ordering::Relaxed),
            output: *output,
            name: name.to_owned(),
            unit,
            count: None,
            remark: None,
            evaluation: None,
            shown_at: Instant::now(),
            printed: None,
        }
    }

    /// Updates the progress.
    pub(crate) fn at(&mut self, done: u64, total: u64, message: &str) {
        let count = Count { done, total, message: message.to_owned() };
        if !self.output.is_watched() {
            return self.print_if_due(&count);
        }
        if self.count.as_ref().is_none_or(|earlier| earlier.done != done) {
            self.output.end_long_phase();
        }
        let looks_new = self.count.as_ref().is_none_or(|earlier| earlier.bar() != count.bar());
        self.count = Some(count);
        if looks_new || self.shown_at.elapsed() >= DRAW_PAUSE {
            self.draw();
        }
    }

    /// Reports an event of the task. At a terminal, a `text` that gets no line of its own stays below
    /// the bar until the next one.
    pub(crate) fn event(&mut self, topic: Topic, text: &str) {
        if self.output.admits_line(topic) {
            self.set_remark(None);
            self.output.note(text);
        } else if self.output.has_brief_notes() {
            self.set_remark(Some(text));
        }
    }

    /// Reports the evaluation after `step`. A pipe gets the latest one with the counter's next line.
    pub(crate) fn evaluated(&mut self, step: u64, text: &str) {
        match self.output.verbosity_notes {
            Verbosity::Brief => self.set_remark(Some(text)),
            Verbosity::Piped => self.evaluation = Some((step, text.to_owned())),
            Verbosity::Full => self.output.note(text),
        }
    }

    /// Prints a note above the bar.
    pub(crate) fn note(&self, text: &str) {
        self.output.note(text);
    }

    /// Removes the bar.
    pub(crate) fn clear(&self) {
        if self.output.is_watched() {
            self.output.end_long_phase();
            live::set_bar(self.number, Vec::new());
        }
    }

    fn set_remark(&mut self, text: Option<&str>) {
        self.remark = text.map(str::to_owned);
        if self.output.is_watched() {
            self.output.end_long_phase();
            self.draw();
        }
    }

    fn draw(&mut self) {
        let mut rows = Vec::from_iter(self.count.iter().flat_map(|count| self.bar_rows(count)));
        rows.extend(self.remark.iter().flat_map(|text| self.output.live_rows(text)));
        live::set_bar(self.number, rows);
        self.shown_at = Instant::now();
    }

    fn bar_rows(&self, count: &Count) -> Vec<String> {
        let Count { done, total, message } = count;
        let numbers = match self.unit {
            Unit::Steps => format!("{done:>4}/{total}"),
            Unit::Bytes => format!("{}/{}", ByteSize(*done), ByteSize(*total)),
        };
        let bar = count.bar();
        let rows = self.output.live_rows(&format!("{} {bar} {numbers} {message}", self.name));
        let painted = self.output.style_notes.paint(Colour::Active, &bar);
        rows.iter().map(|row| row.replacen(&bar, &painted, 1)).collect()
    }

    fn print_if_due(&mut self, count: &Count) {
        if !self.is_due(count, self.shown_at.elapsed()) {
            return;
        }
        (self.shown_at, self.printed) = (Instant::now(), Some(count.done));
        let has_counter = self.output.mode == Mode::Table;
        // The message of the step before an evaluation has its metrics.
        if let Some((step, text)) = self.evaluation.take()
            && !(has_counter && step == count.done)
        {
            self.output.note(&text);
        }
        if has_counter {
            self.output.note(self.line(count).trim_end());
        }
    }

    /// Returns whether a count gets a line after a `pause` without one.
    fn is_due(&self, Count { done, total, .. }: &Count, pause: Duration) -> bool {
        // A transfer that ends before its first line is due prints none.
        let has_waited = if self.unit == Unit::Bytes && self.printed.is_none() {
            pause >= TRANSFER_PAUSE
        } else {
            pause >= COUNTER_PAUSE || done == total
        };
        has_waited && self.output.verbosity_notes.keeps_count(self.printed, *done, *total)
    }

    fn line(&self, Count { done, total, message }: &Count) -> String {
        match self.unit {
            Unit::Steps => format!("{} {done}/{total} {message}", self.name),
            Unit::Bytes => format!("{} {} of {}", self.name, ByteSize(*done), ByteSize(*total)),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Style;

    fn output(verbosity_notes: Verbosity, width: Option<u16>) -> Output {
        let style_notes = Style { colour: false, width };
        Output { verbosity_notes, style_notes, ..Output::new(Mode::Quiet) }
    }

    fn count(done: u64) -> Count {
        Count { done, total: 100, message: "loss 0.5000  120 tok/s".into() }
    }

    #[test]
    fn a_short_run_has_only_its_last_line_and_a_short_transfer_none() {
        let output = output(Verbosity::Piped, None);
        let (steps, bytes) = (Progress::steps(&output, "job"), Progress::bytes(&output, "file"));
        let due = |progress: &Progress, seconds| {
            [10, 50, 100].map(|done| progress.is_due(&count(done), Duration::from_secs(seconds)))
        };
        assert_eq!([due(&steps, 1), due(&steps, 60)], [[false, false, true], [false, true, true]]);
        assert_eq!([due(&bytes, 1), due(&bytes, 2)], [[false; 3], [false, true, true]]);
    }

    #[test]
    fn every_row_of_a_bar_is_narrower_than_the_terminal() {
        let row = |width| {
            Progress::steps(&output(Verbosity::Brief, Some(width)), "job 7")
                .bar_rows(&count(50))
                .join("\n")
        };
        assert_eq!(row(80), "job 7 ████████████░░░░░░░░░░░░   50/100 loss 0.5000  120 tok/s");
        assert_eq!(row(50), "job 7 ████████████░░░░░░░░░░░░   50/100 loss\n0.5000  120 tok/s");
    }
}
