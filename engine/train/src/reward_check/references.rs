//! Cells with right answers that a reward cannot read, or may misread.

use std::collections::BTreeMap;

use fleetune_data::Prompt;
use fleetune_rewards::named_cell;
use fleetune_shared::recipe::reward::Builtin;
use fleetune_shared::recipe::settings::scorer::{Scorer, ScorerKind};

use super::answers::{compared_column, text_of};
use crate::{EngineError, Result};

/// Counts of the tried cells, by the title of their scorer.
#[derive(Clone, Debug, Default)]
pub(crate) struct References(BTreeMap<String, Tried>);

#[derive(Clone, Debug, Default)]
struct Tried {
    cells: usize,
    /// Description of each cell that gave no score.
    unread: Vec<String>,
    /// Description of each cell such as `2,5`.
    with_comma: Vec<String>,
    /// Whether a cell has LaTeX or brackets. Among such results, `2,5` is a list.
    has_formulas: bool,
}

impl References {
    /// Counts the cell of `prompt` that a reward compares with, if there is one.
    pub(crate) fn add(&mut self, reward: &Scorer, prompt: &Prompt, place: &str, is_scored: bool) {
        // These kinds read no numbers, and refuse a cell that they cannot read.
        if reward.text_score().is_some() {
            return;
        }
        let Some(column) = compared_column(reward) else { return };
        let Some(cell) = named_cell(&prompt.columns, column).as_ref().and_then(text_of) else {
            return;
        };
        let tried = self.0.entry(reward.title()).or_default();
        let described = format!("`{cell:.40}` in the column `{column}` of {place}");
        tried.cells += 1;
        tried.has_formulas |= cell.contains(['\\', '^', '(']);
        if reads_numbers(reward) && has_decimal_comma(&cell) {
            tried.with_comma.push(described.clone());
        }
        if !is_scored {
            tried.unread.push(described);
        }
    }

    /// Refuses a column of plain numbers with decimal commas, which a scorer would read as lists.
    pub(crate) fn refuse_decimal_commas(&self) -> Result<()> {
        for (title, tried) in &self.0 {
            if let Some(first) = tried.with_comma.first().filter(|_| !tried.has_formulas) {
                return Err(EngineError::input(format!(
                    "{title} would misread {first}; write numbers like 1234.5, and a list with a \
                     space after each comma"
                )));
            }
        }
        Ok(())
    }

    /// Returns the first cell of each kind, with the share of its kind.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().flat_map(|(title, Tried { cells, unread, with_comma, .. })| {
            let share = |some: &[_]| format!("{} of the {cells} tried rows", some.len());
            let unread = unread.first().map(|first| {
                format!(
                    "{title} cannot read {first}, and gives no score for {}; write \
                     numbers like 1234.5, or put the result in `\\boxed{{…}}`",
                    share(unread)
                )
            });
            unread.into_iter().chain(with_comma.first().map(|first| {
                format!(
                    "{title} reads {first} as a list, as in {}; write a decimal with a point",
                    share(with_comma)
                )
            }))
        })
    }
}

/// Returns whether a scorer reads its column as numbers.
pub(crate) fn reads_numbers(scorer: &Scorer) -> bool {
    matches!(scorer.kind, ScorerKind::Builtin(Builtin::Numeric(_) | Builtin::CosineScaled { .. }))
}

/// Returns whether a cell has one comma between digits, which does not set off thousands.
fn has_decimal_comma(cell: &str) -> bool {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    let number = cell.trim_matches(|it: char| it.is_whitespace() || "-$€%".contains(it));
    number.split_once(',').is_some_and(|(whole, part)| {
        let is_thousands = part.len() == 3 && whole.len() <= 3 && whole != "0";
        is_digits(&whole.replace('.', "")) && is_digits(part) && !is_thousands
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_decimal_comma_is_told_from_thousands_and_lists() {
        assert!(["2,5", "-0,125", "1.234,50 €"].into_iter().all(super::has_decimal_comma));
        assert!(!["1,250", "2, 5", "1,2,3", "(2,5)"].into_iter().any(super::has_decimal_comma));
    }
}
