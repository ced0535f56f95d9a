//! Usage bars, and the progress bars of the demo.

use std::collections::BTreeMap;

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
