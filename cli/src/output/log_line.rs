//! Lines of the log of a training, a generation or a merge, as a command repeats them.

use fleetune_shared::Notice;
use fleetune_shared::phase::LINE_PREFIX;

use super::{Output, Topic, sanitize};

/// Words of the lines that every healthy run has, or whose content the result repeats. A line that
/// this list does not know is printed, so no new message of the engine can get lost.
const ROUTINE_PHRASES: [&str; 11] = [
    " input files in place, ",
    ", chosen automatically; the run needs about ",
    "; 0 dropped, 0 truncated",
    "packed into ",
    " are from the cache",
    "before the first step: ",
    "the result is the model after step ",
    " adapted layers",
    "comparing logits ",
    "largest difference of a logit: ",
    "reference log-probabilities of ",
];

/// Beginnings of the lines that ask nothing of a user, and that only `--verbose` shows.
const DETAIL_PREFIXES: [&str; 2] = ["gradient_checkpointing: none", "common prompts saved "];

/// Importance of a line for a person at a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogLineKind {
    LongPhase,
    Detail,
    Routine,
    Remarkable,
}

impl LogLineKind {
    fn of(line: &str) -> Self {
        let is_warning = Notice::from_line(line).as_warning().is_some();
        if line.starts_with(LINE_PREFIX) {
            Self::LongPhase
        } else if DETAIL_PREFIXES.iter().any(|prefix| line.starts_with(prefix)) {
            Self::Detail
        } else if !is_warning && ROUTINE_PHRASES.iter().any(|phrase| line.contains(phrase)) {
            Self::Routine
        } else {
            Self::Remarkable
        }
    }
}

impl Output {
    /// Prints a line of a log to stderr. A terminal shows a routine line only until the next output.
    pub(crate) fn log_line(&self, line: &str) {
        let text = sanitize(line);
        match LogLineKind::of(line) {
            LogLineKind::LongPhase => self.progress(Topic::LongPhase, &text),
            LogLineKind::Detail if !self.is_verbose() => {}
            LogLineKind::Routine if self.has_brief_notes() => {
                self.progress(Topic::LongPhase, &text);
            }
            LogLineKind::Detail | LogLineKind::Routine | LogLineKind::Remarkable => {
                self.note(&text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::LogLineKind::{Detail, LongPhase, Remarkable, Routine};
    use super::*;

    #[test]
    fn only_known_lines_without_a_loss_or_a_warning_are_routine() {
        for (line, kind) in [
            ("in progress: loading, 25 % after 2 s", LongPhase),
            ("49 rows, 1615 tokens, longest row 40; 0 dropped, 0 truncated", Routine),
            (
                "gradient_checkpointing: none, chosen automatically; the run needs about 9 MiB",
                Detail,
            ),
            (
                "gradient_checkpointing: full, chosen automatically; the run needs about 9 MiB",
                Routine,
            ),
            ("common prompts saved 20 of 90 tokens", Detail),
            ("merging 28 adapted layers", Routine),
            ("18 rows, 541 tokens, longest row 32; 30 dropped, 0 truncated", Remarkable),
            ("ended early after step 3 of 40: 1 evaluations without a better loss", Remarkable),
            ("the estimate of 9 GiB exceeds the 8 GiB of the GPU", Remarkable),
            ("warning: the rows are packed into too few sequences", Remarkable),
        ] {
            assert_eq!(LogLineKind::of(line), kind, "{line}");
        }
    }
}
