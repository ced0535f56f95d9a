//! Choice among the answers to one prompt.

use fleetune_shared::recipe::Keep;

/// Takes the reward of each answer and whether it ended, and returns the indices of those to write.
/// Among equal rewards, the best is the first that ended.
pub(super) fn kept(
    answers: &[(Option<f64>, bool)],
    keep: Keep,
    min_reward: Option<f64>,
) -> Vec<usize> {
    let good = (0..answers.len()).filter(|at| answers[*at].0 >= min_reward);
    if keep == Keep::Best {
        return Vec::from_iter(
            good.reduce(|best, at| if answers[at] > answers[best] { at } else { best }),
        );
    }
    good.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_without_a_reward_is_the_worst() {
        let answers = [
            (None, true),
            (Some(-1.0), true),
            (Some(2.0), false),
            (Some(2.0), true),
            (Some(2.0), true),
        ];
        assert_eq!(kept(&answers, Keep::All, None), [0, 1, 2, 3, 4]);
        assert_eq!(kept(&answers, Keep::All, Some(-1.0)), [1, 2, 3, 4]);
        assert_eq!(kept(&answers, Keep::Best, None), [3]);
        assert_eq!(kept(&answers[..2], Keep::Best, None), [1]);
        assert!(kept(&answers, Keep::Best, Some(3.0)).is_empty());
    }
}
