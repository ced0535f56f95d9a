//! Scores of made-up answers as a table and as JSON.

use fleetune_shared::Notice;
use fleetune_shared::recipe::settings::scorer::ScorerRole;
use fleetune_train::reward_check::{MadeUp, Outcome, RewardCheck};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::output::{Colour, Field, Style, Table, sanitize_line, shortened};

/// Number of characters of an answer in the table.
const CHARS_SHOWN: usize = 60;

/// Returns the weighted sum of the rewards that answer `i` got, if it got any.
fn sum(check: &RewardCheck, i: usize) -> Option<f64> {
    let weighted = check.outcomes.iter().filter_map(|(reward, outcome)| match outcome {
        Outcome::Scored { scores, .. } if reward.role == ScorerRole::Reward => {
            Some(reward.weight * scores[i]?)
        }
        _ => None,
    });
    weighted.reduce(|a, b| a + b)
}

/// Returns a line for each answer, with a column for each reward.
pub(super) fn table(check: &RewardCheck, style: Style) -> String {
    let names = check.outcomes.iter().map(|(it, _)| format!(">{}", sanitize_line(&it.name)));
    let names: Vec<String> = names.collect();
    let names = names.iter().map(String::as_str);
    let has_sum = check.outcomes.iter().any(|(it, _)| it.role == ScorerRole::Reward);
    let last = has_sum.then_some(">sum").into_iter().chain(["made-up answer"]);
    let columns = [">row"].into_iter().chain(names).chain(last);
    let mut table = Table::new(style, &columns.collect::<Vec<_>>());
    for (i, (row, answer)) in check.answers.iter().enumerate() {
        let mut fields = vec![Field::from(row.to_string())];
        fields.extend(check.outcomes.iter().map(|(_, outcome)| match outcome {
            Outcome::NotTried => Field::new("not tried", Colour::Quiet),
            Outcome::Scored { scores, .. } => number(scores[i]),
            Outcome::Failed(_) => Field::new("failed", Colour::Bad),
        }));
        fields.extend(has_sum.then(|| number(sum(check, i))));
        fields.push(described(answer));
        table.row_of(fields);
    }
    let warnings = check.warnings().map(|it| format!("\n{}", Notice::warning(sanitize_line(&it))));
    let all = check.outcomes.iter().map(|(it, outcome)| (it.name.as_str(), outcome));
    untried(all).unwrap_or_else(|| table.text("")) + &warnings.collect::<String>()
}

/// Returns the line that replaces the table if none of the named rewards was tried.
fn untried<'a>(outcomes: impl Iterator<Item = (&'a str, &'a Outcome)>) -> Option<String> {
    let names = outcomes.map(|(name, it)| matches!(it, Outcome::NotTried).then_some(name));
    let names = names.collect::<Option<Vec<_>>>().filter(|it| !it.is_empty())?;
    let names = sanitize_line(&names.join("`, `"));
    Some(format!("rewards that this check does not try on made-up answers: `{names}`"))
}

/// `reward_check` has the scores that the recipe's rewards give to an empty completion, a sentence
/// and the reference answer of each of the first prompts.
#[derive(Serialize, JsonSchema)]
pub(crate) struct RewardCheckJson<'a> {
    rewards: Vec<RewardJson<'a>>,
    answers: Vec<AnswerJson<'a>>,
    /// What the scores suggest is wrong, and what differs in a job's sandbox.
    warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct RewardJson<'a> {
    /// `name`, `weight`: Each reward of the recipe.
    name: &'a str,
    weight: f64,
    /// `state`, `error`: `scored`, `not_tried` or `failed`, and the cause of a failure.
    state: &'a str,
    error: Option<&'a str>,
}

#[derive(Serialize, JsonSchema)]
struct AnswerJson<'a> {
    /// `row`, `completion`, `column`: Each tried completion with its row, and the column that a
    /// reference answer comes from.
    row: usize,
    completion: &'a str,
    column: Option<&'a str>,
    /// `rewards`, `reward`: Its score by each reward, and the weighted sum.
    rewards: Map<String, Value>,
    reward: Option<f64>,
}

impl<'a> RewardCheckJson<'a> {
    pub(super) fn of(check: &'a RewardCheck) -> Self {
        let rewards = check.outcomes.iter().map(|(reward, outcome)| {
            let (state, error) = match outcome {
                Outcome::NotTried => ("not_tried", None),
                Outcome::Scored { .. } => ("scored", None),
                Outcome::Failed(cause) => ("failed", Some(cause.as_str())),
            };
            RewardJson { name: &reward.name, weight: reward.weight, state, error }
        });
        let answers = check.answers.iter().enumerate().map(|(i, (row, answer))| {
            let scores = check.outcomes.iter().filter_map(|(reward, outcome)| match outcome {
                Outcome::Scored { scores, .. } => Some((reward.name.clone(), scores[i].into())),
                _ => None,
            });
            AnswerJson {
                row: *row,
                completion: &answer.input.completion,
                column: answer.column.as_deref(),
                rewards: scores.collect(),
                reward: sum(check, i),
            }
        });
        Self {
            rewards: rewards.collect(),
            answers: answers.collect(),
            warnings: check.warnings().collect(),
        }
    }
}

fn number(score: Option<f64>) -> Field {
    match score {
        // Adding zero removes the sign of a negative zero.
        Some(score) => format!("{:.3}", score + 0.0).into(),
        None => Field::new("none", Colour::Quiet),
    }
}

fn described(MadeUp { column, input, .. }: &MadeUp) -> Field {
    let text = shortened(&sanitize_line(&input.completion), CHARS_SHOWN);
    match column {
        Some(column) => format!("{text} (column `{}`)", sanitize_line(column)).into(),
        None if text.is_empty() => Field::new("(empty)", Colour::Quiet),
        None => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_without_scores_is_one_line() {
        let line = |other: Outcome| untried([("a", &Outcome::NotTried), ("b", &other)].into_iter());
        assert_eq!(
            line(Outcome::NotTried).unwrap(),
            "rewards that this check does not try on made-up answers: `a`, `b`"
        );
        assert_eq!(line(Outcome::Failed(String::new())), None);
    }
}
