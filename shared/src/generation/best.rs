//! The best answers of a run, which it shows if it keeps none.

use serde::{Deserialize, Serialize};

const ANSWERS_MAX: usize = 3;
const CHARS_MAX: usize = 200;

/// Different texts with the highest rewards so far, best first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BestAnswers(Vec<(f64, String)>);

impl BestAnswers {
    /// Remembers an answer if it is among the best. Of equal ones, the earlier stay.
    pub fn offer(&mut self, reward: Option<f64>, text: &str) {
        let Some(reward) = reward else { return };
        let at = self.0.partition_point(|(other, _)| *other >= reward);
        if at == ANSWERS_MAX {
            return;
        }
        let text: String = text.chars().take(CHARS_MAX).collect();
        if self.0[..at].iter().all(|(_, other)| *other != text) {
            self.0.retain(|(_, other)| *other != text);
            self.0.insert(at, (reward, text));
            self.0.truncate(ANSWERS_MAX);
        }
    }

    /// Offers the answers of `later`.
    pub(super) fn add(&mut self, later: &Self) {
        later.0.iter().for_each(|(reward, text)| self.offer(Some(*reward), text));
    }

    /// Returns the best reward and the answers, as a part of an error.
    pub(super) fn describe(&self) -> String {
        let Some((best, _)) = self.0.first() else { return "no reward gave a score".into() };
        let shown = self.0.iter().map(|(reward, text)| format!("{text:?} ({reward})"));
        let shown = Vec::from_iter(shown).join(", ");
        format!("the best reward is {best}, and the best answers are {shown}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_different_answers_are_shown_with_their_best_reward() {
        let mut best = BestAnswers::default();
        best.offer(None, "unscored");
        assert_eq!(best.describe(), "no reward gave a score");
        for (reward, text) in
            [(0.0, "a"), (0.0, "a"), (0.0, "b"), (0.5, "b"), (0.0, "c\n"), (0.0, "d")]
        {
            best.offer(Some(reward), text);
        }
        let shown =
            r#"the best reward is 0.5, and the best answers are "b" (0.5), "a" (0), "c\n" (0)"#;
        assert_eq!(best.describe(), shown);
    }
}
