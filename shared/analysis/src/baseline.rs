//! Scores of answers that need no model.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::columns::{Columns, LineScores};
use crate::labels::{Labels, MACRO_F1};

/// Key in a line's `baselines` for the question as the reply.
pub const COPIED_QUESTION: &str = "copied_question";
/// Key in a line's `baselines` for the commonest expected answer as the reply.
pub const COMMONEST_ANSWER: &str = "commonest_answer";
const COMMONEST_CHOICE: &str = "commonest_choice";

/// Score of a trivial way to answer.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Baseline {
    /// `copied_question`, `commonest_answer` or `commonest_choice`.
    pub name: &'static str,
    /// Score of all rows.
    pub value: f64,
}

/// Builder of the baselines of a file.
#[derive(Debug, Default)]
pub(crate) struct Baselines {
    /// Scores that the evaluator gave to trivial replies.
    scored: BTreeMap<&'static str, Columns>,
    /// Number of rows by the place of their right choice.
    places: BTreeMap<usize, usize>,
}

impl Baselines {
    pub(crate) fn add_scores(
        &mut self,
        line: usize,
        scores: &BTreeMap<String, LineScores>,
    ) -> Result<(), String> {
        for name in [COPIED_QUESTION, COMMONEST_ANSWER] {
            if let Some(LineScores { scores, score_counts }) = scores.get(name) {
                self.scored.entry(name).or_default().add_all(line, scores, score_counts)?;
            }
        }
        Ok(())
    }

    pub(crate) fn add_choice(&mut self, choices: &Value, expected: Option<&str>) {
        let mut choices = choices.as_array().into_iter().flatten();
        if let Some(place) = choices.position(|it| it.as_str() == expected) {
            *self.places.entry(place).or_default() += 1;
        }
    }

    /// Returns the baselines by the name of their score. `classifier` has the classes with the name
    /// of their accuracy and its number of rows, and `of_choices` has the names of the scores of choices.
    pub(crate) fn finish(
        self,
        classifier: Option<(&Labels, (&str, usize))>,
        of_choices: [&str; 2],
    ) -> BTreeMap<String, Vec<Baseline>> {
        let mut all = BTreeMap::<String, Vec<Baseline>>::new();
        let mut add = |score: &str, name, value| {
            all.entry(score.into()).or_default().push(Baseline { name, value });
        };
        for (name, columns) in self.scored {
            for column in columns.into_scored() {
                column.value().into_iter().for_each(|value| add(&column.name, name, value));
            }
        }
        if let Some((labels, (accuracy, rows))) = classifier {
            let supports = labels.classes.iter().map(|it| it.support);
            // The accuracy also counts the rows without a class, and macro F1 does not.
            let right = supports.clone().max().unwrap_or_default();
            add(accuracy, COMMONEST_ANSWER, right as f64 / rows as f64);
            let share = largest_share(supports).unwrap_or_default();
            // That class has the precision `share` and the recall 1. All others have an F1 of 0.
            let f1 = 2.0 * share / (1.0 + share);
            add(MACRO_F1, COMMONEST_ANSWER, f1 / labels.classes.len() as f64);
        }
        if let Some(share) = largest_share(self.places.values().copied()) {
            of_choices.into_iter().for_each(|score| add(score, COMMONEST_CHOICE, share));
        }
        all
    }
}

fn largest_share(counts: impl Iterator<Item = usize> + Clone) -> Option<f64> {
    Some(counts.clone().max()? as f64 / counts.sum::<usize>() as f64)
}
