//! Position in a job's log that holds on every member, also on one that lacks the last lines.

use fleetune_shared::Attempt;

/// Last line that a reader has, by attempt and time. It tells new lines from repeated ones.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinePosition {
    last: Option<(Attempt, u64)>,
    /// Number of lines with the attempt and the time of `last`.
    count: u64,
    /// Those of them that have been repeated; absent once a new line has come.
    repeated: Option<u64>,
}

impl LinePosition {
    /// Expects earlier lines again, in their order.
    pub fn expect_repetitions(&mut self) {
        self.repeated = Some(0);
    }

    /// Returns whether a line is new, and moves behind it if so.
    pub fn advance(&mut self, attempt: Attempt, at_ms: u64) -> bool {
        let line = Some((attempt, at_ms));
        if let Some(repeated) = &mut self.repeated {
            *repeated += u64::from(line == self.last);
            if line < self.last || (line == self.last && *repeated <= self.count) {
                return false;
            }
        }
        let count = if line == self.last { self.count + 1 } else { 1 };
        *self = Self { last: line, count, repeated: None };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_new_once_wherever_streams_break() {
        let log = [(1, 5), (1, 5), (1, 5), (1, 8), (2, 3), (2, 3), (2, 4)];
        for (first, second) in (0..=7).flat_map(|a| (0..=7).map(move |b| (a, b))) {
            let (mut position, mut read) = (LinePosition::default(), Vec::new());
            for end in [first, second, log.len()] {
                read.extend((0..end).filter(|i| position.advance(Attempt(log[*i].0), log[*i].1)));
                position.expect_repetitions();
            }
            assert_eq!(read, [0, 1, 2, 3, 4, 5, 6], "after {first} and {second} lines");
        }
    }
}
