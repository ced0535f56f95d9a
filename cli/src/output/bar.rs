//! Usage bars and progress bars.

use std::collections::BTreeMap;

use fleetune_shared::ByteSize;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::{Mode, Output};

/// Returns a bar such as `███▌░░░░` for a value from 0 to 1.
pub(crate) fn bar(part: f64, width: usize) -> String {
    const EIGHTHS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];
    let part = if part.is_finite() { part.clamp(0.0, 1.0) } else { 0.0 };
    let eighths = (part * width as f64 * 8.0).round() as usize;
    let (full, rest) = (eighths / 8, eighths % 8);
    let mut text = "█".repeat(full) + EIGHTHS[rest];
    let drawn = full + usize::from(rest > 0);
    text += &"░".repeat(width - drawn);
    text
}

/// Returns the style of a progress bar with the given template of indicatif.
fn style(template: &str) -> ProgressStyle {
    let style = ProgressStyle::with_template(template);
    style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("█▉▊▋▌▍▎▏░")
}

/// Unit of the progress.
#[derive(Clone, Copy)]
enum Unit {
    Steps,
    Bytes,
}

/// Progress of one task: a bar on a terminal, otherwise a line every few seconds.
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    output: Output,
    name: String,
    last_printed: std::time::Instant,
    last_printed_done: Option<u64>,
    unit: Unit,
}

/// Minimum time between two lines if stderr is not a terminal.
const PAUSE: std::time::Duration = std::time::Duration::from_secs(5);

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
        let template = match unit {
            Unit::Steps => "{prefix} {bar:24.cyan} {pos:>4}/{len} {msg}",
            Unit::Bytes => "{prefix} {bar:24.cyan} {binary_bytes}/{binary_total_bytes} {msg}",
        };
        let bar = output.is_watched().then(|| {
            let bar = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::stderr());
            bar.set_style(style(template));
            bar.set_prefix(name.to_owned());
            bar
        });
        let last_printed = std::time::Instant::now();
        Self {
            bar,
            output: *output,
            name: name.to_owned(),
            last_printed,
            last_printed_done: None,
            unit,
        }
    }

    /// Returns the time until the next line. A transfer gets its first one sooner.
    fn pause(&self) -> std::time::Duration {
        match (&self.unit, self.last_printed_done) {
            (Unit::Bytes, None) => std::time::Duration::from_secs(2),
            _ => PAUSE,
        }
    }

    /// Updates the progress.
    pub(crate) fn at(&mut self, done: u64, total: u64, message: &str) {
        // A transfer that ends before its first line is due prints none.
        let reports_end = matches!(self.unit, Unit::Steps) || self.last_printed_done.is_some();
        match &self.bar {
            Some(bar) => {
                bar.set_length(total);
                bar.set_position(done);
                bar.set_message(message.to_owned());
            }
            None if self.output.mode == Mode::Table
                && self.last_printed_done != Some(done)
                && (self.last_printed.elapsed() >= self.pause()
                    || (reports_end && done == total)) =>
            {
                self.last_printed = std::time::Instant::now();
                self.last_printed_done = Some(done);
                let line = match self.unit {
                    Unit::Steps => format!("{} {done}/{total} {message}", self.name),
                    Unit::Bytes => {
                        format!("{} {} of {}", self.name, ByteSize(done), ByteSize(total))
                    }
                };
                self.output.note(line.trim_end());
            }
            None => {}
        }
    }

    /// Prints a note above the bar.
    pub(crate) fn note(&self, text: &str) {
        self.suspend(|| self.output.note(text));
    }

    /// Calls `print` while the bar is hidden.
    pub(crate) fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        match &self.bar {
            Some(bar) => bar.suspend(print),
            None => print(),
        }
    }

    /// Removes the bar.
    pub(crate) fn clear(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Several progress bars, one per line. If stderr is not a terminal: a line at every quarter.
pub(crate) struct Bars {
    bars: MultiProgress,
    known: BTreeMap<u64, (ProgressBar, u64)>,
    watched: bool,
    output: Output,
}

impl Bars {
    pub(crate) fn new(output: &Output) -> Self {
        let bars = MultiProgress::with_draw_target(ProgressDrawTarget::stderr());
        Self { bars, known: BTreeMap::new(), watched: output.is_watched(), output: *output }
    }

    /// Updates the bar with the given key.
    pub(crate) fn at(&mut self, key: u64, name: &str, done: u64, total: u64, message: &str) {
        let bars = &self.bars;
        let (bar, quarters) = self.known.entry(key).or_insert_with(|| {
            let style = style("  {prefix} {bar:24.cyan} {pos:>4}/{len} {msg}");
            (bars.add(ProgressBar::new(0).with_style(style)), 0)
        });
        if self.watched {
            bar.set_prefix(name.to_owned());
            bar.set_length(total);
            bar.set_position(done);
            bar.set_message(message.to_owned());
        } else if done > 0
            && done * 4 / total.max(1) >= *quarters
            && self.output.mode == Mode::Table
        {
            *quarters = done * 4 / total.max(1) + 1;
            self.output.note(&format!("  {name} {done:>4}/{total} {message}"));
        }
    }

    /// Prints a note above the bars.
    pub(crate) fn note(&self, text: &str) {
        self.bars.suspend(|| self.output.note(text));
    }

    /// Keeps the bars on the screen and continues below them.
    pub(crate) fn leave(&self) {
        for (bar, _) in self.known.values() {
            bar.abandon();
        }
        if self.watched {
            // The cursor is at the end of the last bar.
            self.output.note("");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::bar;

    #[test]
    fn bar_has_the_requested_width() {
        assert_eq!(bar(0.0, 4), "░░░░");
        assert_eq!(bar(0.5, 4), "██░░");
        assert_eq!(bar(0.4375, 4), "█▊░░");
        assert_eq!(bar(7.0, 4), "████");
        assert_eq!(bar(f64::NAN, 2), "░░");
    }
}
