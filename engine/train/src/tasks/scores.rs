//! Metrics of a model on tasks.

use fleetune_model::generate::Likelihood;

use super::item::Texts;

/// Results of a model.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scores {
    /// Negative log-likelihood of all texts in nats, and their tokens.
    texts: (f64, usize),
    /// Rows with choices, and how many were right by `acc` and by `acc_norm`.
    choices: (usize, usize, usize),
    /// Outcomes of those rows that are not yet in a report, in their order.
    pub(super) chosen: Vec<Chosen>,
    /// Rows with a generated answer, and how many were right.
    answers: (usize, usize),
}

/// Most likely choice of a row.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Chosen {
    pub(super) index: usize,
    pub(super) log_likelihoods: Vec<f64>,
    pub(super) is_correct: bool,
    /// Verdict by the log-likelihood per character.
    pub(super) is_correct_norm: bool,
}

impl Scores {
    /// Counts a generated answer.
    pub(super) fn count_answer(&mut self, is_correct: bool) {
        self.answers.0 += 1;
        self.answers.1 += usize::from(is_correct);
    }

    /// Counts the texts of a task, with the likelihood of each.
    pub(super) fn count_texts(&mut self, texts: &Texts, likelihoods: &[Likelihood]) {
        match texts {
            Texts::Example(_) | Texts::Bare(_) => {
                for found in likelihoods {
                    self.texts.0 -= found.sum;
                    self.texts.1 += found.tokens;
                }
            }
            Texts::Choices { choices, answer, .. } => {
                let sums: Vec<f64> = likelihoods.iter().map(|found| found.sum).collect();
                let by_length = sums.iter().zip(choices);
                let by_length: Vec<f64> = by_length
                    .map(|(sum, choice)| sum / choice.chars().count().max(1) as f64)
                    .collect();
                let index = largest(&sums).unwrap_or_default();
                let chosen = Chosen {
                    index,
                    log_likelihoods: sums,
                    is_correct: index == *answer,
                    is_correct_norm: largest(&by_length) == Some(*answer),
                };
                self.choices.0 += 1;
                self.choices.1 += usize::from(chosen.is_correct);
                self.choices.2 += usize::from(chosen.is_correct_norm);
                self.chosen.push(chosen);
            }
        }
    }

    /// Returns the measured values by name. The names are those of lm-evaluation-harness.
    #[must_use]
    pub fn values(&self) -> Vec<(&'static str, f64)> {
        let share = |right: usize, rows: usize| right as f64 / rows as f64;
        let mut values = Vec::new();
        if self.texts.1 > 0 {
            let loss = self.texts.0 / self.texts.1 as f64;
            values.extend([("loss", loss), ("perplexity", loss.exp())]);
        }
        if self.choices.0 > 0 {
            values.push(("acc", share(self.choices.1, self.choices.0)));
            values.push(("acc_norm", share(self.choices.2, self.choices.0)));
        }
        if self.answers.0 > 0 {
            values.push(("exact_match", share(self.answers.1, self.answers.0)));
        }
        values
    }
}

/// Returns the index of the largest value; of the first one if several are equal.
fn largest(values: &[f64]) -> Option<usize> {
    let indexed = values.iter().enumerate().rev();
    indexed.max_by(|a, b| a.1.total_cmp(b.1)).map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_of_equal_choices_counts() {
        assert_eq!(largest(&[-2.0, -1.0, -1.0]), Some(1));
        assert_eq!(largest(&[]), None);
    }
}
