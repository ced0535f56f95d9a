//! The values that scorers and rewards gave to the lines of a file.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::scores::{CountTable, CountsError, ScoreCounts};

/// Most scores of one file.
const COLUMNS_MAX: usize = 1000;

/// Counts of a line by the name of their score.
pub(crate) type NamedCounts = BTreeMap<String, Option<ScoreCounts>>;

/// Scores of a trivial answer in a line's `baselines`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LineScores {
    pub(crate) scores: Value,
    pub(crate) score_counts: NamedCounts,
}

/// One score of the rows that have it. A row takes 16 bytes, and 8 for each of its counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Column {
    pub(crate) name: String,
    /// Numbers of the scored lines, ascending.
    pub(crate) lines: Vec<usize>,
    pub(crate) values: Vec<f64>,
    /// Counts of the same rows, if the score is no mean.
    pub(crate) counts: Option<CountTable>,
    /// Whether it scores some prompt against the references of several rows.
    pub(crate) is_joined: bool,
}

impl Column {
    /// Returns the score of all rows; `None` without any.
    pub(crate) fn value(&self) -> Option<f64> {
        let rows = self.values.len();
        match &self.counts {
            Some(table) => table.totals(0..rows).value(),
            // Adding 0 turns -0, which a penalty can give, into 0.
            None => (rows > 0).then(|| 0.0 + self.values.iter().sum::<f64>() / rows as f64),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        16 * self.values.len() + self.counts.as_ref().map_or(0, CountTable::bytes)
    }

    fn push(
        &mut self,
        line: usize,
        value: f64,
        counts: Option<&ScoreCounts>,
    ) -> Result<(), CountsError> {
        if self.values.is_empty() {
            self.counts = counts.map(|_| CountTable::default());
        }
        match (&mut self.counts, counts) {
            (Some(table), Some(counts)) => _ = table.push(counts)?,
            (None, None) => {}
            _ => return Err(CountsError::Mixed),
        }
        self.lines.push(line);
        self.values.push(value);
        Ok(())
    }
}

/// Columns in the order in which their names first appear.
#[derive(Debug, Default)]
pub(crate) struct Columns(Vec<Column>);

impl Columns {
    /// Adds each entry of the object `scores`.
    pub(crate) fn add_all(
        &mut self,
        line: usize,
        scores: &Value,
        counts: &NamedCounts,
    ) -> Result<(), String> {
        for (name, value) in scores.as_object().into_iter().flatten() {
            self.add(line, name, value, counts.get(name).and_then(Option::as_ref))?;
        }
        Ok(())
    }

    /// Adds the value of one score. Only a number scores the line.
    pub(crate) fn add(
        &mut self,
        line: usize,
        name: &str,
        value: &Value,
        counts: Option<&ScoreCounts>,
    ) -> Result<(), String> {
        let at = self.0.iter().position(|it| it.name == name).unwrap_or(self.0.len());
        if at == COLUMNS_MAX {
            return Err(format!("the file has more than {COLUMNS_MAX} different scores"));
        } else if at == self.0.len() {
            self.0.push(Column { name: name.into(), ..Column::default() });
        }
        let Some(value) = value.as_f64() else { return Ok(()) };
        self.0[at].push(line, value, counts).map_err(|error| format!("`{name:.100}`: {error}"))
    }

    /// Records that the scores with these `names` join the references of several rows.
    pub(crate) fn mark_joined(&mut self, names: &[String]) {
        for column in &mut self.0 {
            column.is_joined |= names.contains(&column.name);
        }
    }

    /// Returns those that score some row.
    pub(crate) fn into_scored(self) -> impl Iterator<Item = Column> {
        self.0.into_iter().filter(|it| !it.values.is_empty())
    }
}
