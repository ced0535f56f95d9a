//! Accuracy of the answers with the highest probabilities, which shows whether a person needs to
//! review only the others.

use schemars::JsonSchema;
use serde::Serialize;

/// Shares of the judged rows, in percent.
const PERCENTS: [usize; 3] = [50, 80, 95];

/// The rows of which a model was surest.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
pub struct SurestRows {
    /// Share of all judged rows that was asked for, in percent.
    pub percent: usize,
    /// Their number, which includes all rows that tie with the last.
    pub rows: usize,
    /// Lowest probability among them.
    pub probability_min: f64,
    /// Share of them that is right.
    pub accuracy: f64,
}

/// Returns the surest parts of some answers, each a probability and whether it is right.
pub(crate) fn surest(mut answers: Vec<(f64, bool)>) -> Vec<SurestRows> {
    answers.sort_by(|a, b| b.0.total_cmp(&a.0));
    let part = |percent: usize| {
        let last = (answers.len() * percent).div_ceil(100).checked_sub(1)?;
        let probability_min = answers[last].0;
        let rows = answers.partition_point(|it| it.0 >= probability_min);
        let right = answers[..rows].iter().filter(|it| it.1).count();
        Some(SurestRows { percent, rows, probability_min, accuracy: right as f64 / rows as f64 })
    };
    PERCENTS.into_iter().filter_map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_threshold_selects_exactly_the_counted_rows() {
        let answers =
            [(0.2, false), (0.9, true), (0.6, false), (0.6, true), (0.3, false), (1.0, true)];
        let found = surest(answers.into());
        let found =
            Vec::from_iter(found.iter().map(|it| (it.rows, it.probability_min, it.accuracy)));
        assert_eq!(found, [(4, 0.6, 0.75), (5, 0.3, 0.6), (6, 0.2, 0.5)]);
        assert_eq!(surest(Vec::new()), []);
    }
}
