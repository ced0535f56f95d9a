//! Lists of answers: by verdict and class, by a score, or where two models disagree.

use std::io::{self, BufRead};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::answers::{Answers, Row};
use crate::labels::label_id;
use crate::lines::Lines;
use crate::score::Score;

/// Verdict of the answers in a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Also answers without one.
    #[default]
    Any,
    /// Only right answers.
    Right,
    /// Only wrong answers.
    Wrong,
}

/// Conditions on the answers in a list.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Filter {
    /// Their verdict.
    pub verdict: Verdict,
    /// Label that their rows expect.
    pub expected: Option<String>,
    /// Their text.
    pub answered: Option<String>,
}

impl From<Verdict> for Filter {
    fn from(verdict: Verdict) -> Self {
        Self { verdict, ..Self::default() }
    }
}

/// Order of a list by a score.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowOrder {
    /// From the worse end of the score.
    #[default]
    Worst,
    /// The reverse.
    Best,
}

/// Answers that pass a filter, each with the other model's if two are compared.
#[derive(Debug)]
pub struct Selection<'a> {
    rows: Vec<(&'a Row, Option<&'a Row>)>,
    page: Page,
}

/// Part of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Page {
    /// Length of the whole list.
    pub total: usize,
    /// Offset of the next part, if there is one.
    pub next: Option<usize>,
    /// With `--against`, the number of rows that both models answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub common: Option<usize>,
    /// [The listed completions](#saved-completions), without token ids. With `--against`, each has
    /// that of the other model as `other`.
    pub rows: Vec<Value>,
}

impl Answers {
    /// Selects answers. With `other`, only rows remain whose verdicts differ, or whose answers
    /// differ without both being right. A row with a reply and a likeliest class is listed by its reply.
    #[must_use]
    pub fn select<'a>(&'a self, filter: &Filter, other: Option<&'a Self>) -> Selection<'a> {
        let disagrees = |row: &Row, other: &Row| {
            row.correct != other.correct || (row.reply != other.reply && row.correct != Some(true))
        };
        let mut selection = self.filtered(filter, other);
        selection.rows.retain(|(row, other)| {
            !row.follows_reply && other.is_none_or(|other| disagrees(row, other))
        });
        selection.page.total = selection.rows.len();
        selection
    }

    fn filtered<'a>(&'a self, filter: &Filter, other: Option<&'a Self>) -> Selection<'a> {
        let mut rows: Vec<_> = match other {
            Some(other) => self.pairs(other).map(|(own, other)| (own, Some(other))).collect(),
            None => self.rows.iter().map(|row| (row, None)).collect(),
        };
        let common = other.map(|_| rows.iter().filter(|(row, _)| !row.follows_reply).count());
        let [expected, answer] =
            [&filter.expected, &filter.answered].map(|text| text.as_deref().map(label_id));
        rows.retain(|(row, _)| {
            let is_right = filter.verdict == Verdict::Right;
            (filter.verdict == Verdict::Any || row.correct == Some(is_right))
                && expected.is_none_or(|it| it == row.expected)
                && answer.is_none_or(|it| it == row.answer)
        });
        Selection { page: Page { total: rows.len(), common, ..Page::default() }, rows }
    }
}

impl<'a> Score<'a> {
    /// Selects the scored rows in `order`, and equal ones in the order of the file. If all score 0
    /// or 1, only the worst or the best remain.
    ///
    /// With `other`, the rows whose scores differ remain, with the largest difference first.
    pub fn select(
        &self,
        filter: &Filter,
        order: RowOrder,
        is_higher_better: bool,
        other: Option<&Self>,
    ) -> Selection<'a> {
        let is_lowest_first = is_higher_better == (order == RowOrder::Worst);
        let passed_over = self.is_binary().then_some(f64::from(is_lowest_first));
        let key = |(row, partner): (&Row, Option<&Row>)| {
            let value = self.value_of(row)?;
            if let Some((other, partner)) = other.zip(partner) {
                let gap = (value - other.value_of(partner)?).abs();
                return (gap > 0.0).then_some(-gap);
            }
            // Adding 0 turns -0 into 0.
            (Some(value) != passed_over)
                .then_some(0.0 + if is_lowest_first { value } else { -value })
        };
        let Selection { rows, page } = self.answers.filtered(filter, other.map(|it| it.answers));
        let mut keyed = Vec::from_iter(rows.into_iter().filter_map(|it| Some((key(it)?, it))));
        keyed.sort_by(|a, b| a.0.total_cmp(&b.0));
        let rows = Vec::from_iter(keyed.into_iter().map(|(_, pair)| pair));
        Selection { page: Page { total: rows.len(), ..page }, rows }
    }
}

impl Selection<'_> {
    /// Keeps up to `limit` rows from `offset`, and ends after the one that reaches `bytes`.
    #[must_use]
    pub fn part(mut self, offset: usize, limit: usize, mut bytes: usize) -> Self {
        let fits = |(own, other): &(&Row, Option<&Row>)| {
            let left = bytes.saturating_sub((own.bytes + other.map_or(0, |it| it.bytes)) as usize);
            std::mem::replace(&mut bytes, left) > 0
        };
        self.rows = self.rows.into_iter().skip(offset).take(limit).take_while(fits).collect();
        self.page.next = Some(offset + self.rows.len()).filter(|end| *end < self.page.total);
        self
    }

    /// Reads the rows from the files that the answers were read from.
    ///
    /// # Errors
    /// As [`Answers::read`], and if a file has become shorter.
    pub fn read<R: BufRead>(self, own: R, other: Option<R>) -> io::Result<Page> {
        let mut rows = records(own, self.rows.iter().map(|(own, _)| *own))?;
        if let Some(file) = other {
            let others = records(file, self.rows.iter().filter_map(|(_, other)| *other))?;
            rows.iter_mut().zip(others).for_each(|(row, other)| row["other"] = other);
        }
        Ok(Page { rows, ..self.page })
    }
}

/// Returns the lines of `rows`, in one pass over their file.
fn records<'a>(file: impl BufRead, rows: impl Iterator<Item = &'a Row>) -> io::Result<Vec<Value>> {
    let mut wanted = Vec::from_iter(rows.map(|row| row.line).zip(0..));
    wanted.sort_unstable();
    let (mut lines, mut records) = (Lines::new(file), vec![Value::Null; wanted.len()]);
    for (line, at) in wanted {
        while lines.number < line {
            if !lines.advance()? {
                return Err(lines.error("is missing, so the file changed while it was read"));
            }
        }
        let mut record: Map<String, Value> = lines.parse()?;
        record.shift_remove("prompt_token_ids");
        record.entry("row").or_insert(line.into());
        records[at] = record.into();
    }
    Ok(records)
}
