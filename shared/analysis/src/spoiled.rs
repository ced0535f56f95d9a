//! Rows that no model could answer fairly, because of a stop text or the token limit.

use serde::{Deserialize, Serialize};

/// Way in which a setting spoils a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Spoiler {
    /// A stop text has ended the answer before its first word.
    EmptiedByStop,
    /// The expected answer contains a stop text.
    StopInExpected,
    /// The expected answer has more tokens than the limit.
    OverTokenLimit,
    /// One of a later version.
    #[serde(other)]
    Other,
}

/// Numbers of the spoiled rows among the generated answers of one model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpoiledRows {
    /// All generated answers.
    pub answers: usize,
    /// Answers with [`Spoiler::EmptiedByStop`].
    pub emptied_by_stop: usize,
    /// Answers with [`Spoiler::StopInExpected`].
    pub stop_in_expected: usize,
    over_token_limit: usize,
    /// Answers with any known [`Spoiler`].
    rows: usize,
}

impl SpoiledRows {
    /// Counts a generated answer.
    pub fn add(&mut self, spoilers: &[Spoiler]) {
        let count = |wanted| usize::from(spoilers.contains(&wanted));
        self.answers += 1;
        self.emptied_by_stop += count(Spoiler::EmptiedByStop);
        self.stop_in_expected += count(Spoiler::StopInExpected);
        self.over_token_limit += count(Spoiler::OverTokenLimit);
        self.rows += usize::from(spoilers.iter().any(|it| *it != Spoiler::Other));
    }

    /// Returns the clause that tables put beside the model's name; `None` if no row is spoiled.
    #[must_use]
    pub fn mark(&self) -> Option<String> {
        let by_stop = self.emptied_by_stop + self.stop_in_expected > 0;
        let cause = match (by_stop, self.over_token_limit > 0) {
            (false, false) => return None,
            (true, false) => "the stop text spoils",
            (false, true) => "the token limit spoils",
            (true, true) => "the stop text and the token limit spoil",
        };
        Some(format!("{cause} {} of {} rows", self.rows, self.answers))
    }
}
