//! `fleetune compare` with registered versions: one line for each version or job.
//!
//! The headings and notes are those of `compare`. The manual gives this table its own JSON and references.

use fleetune_scheduler::compare::csv_table;
use fleetune_scheduler::compare::versions::{ScoredRow, VersionComparison};
use serde_json::{Value, json};

use super::compare::{Column, direction, metric_heading, narrow_note, table_of, with_notes};
use super::jobs::short_name;
use super::value_texts::MISSING;
use super::{Show, Style, sanitize_line};
use crate::Failure;

/// Table of versions and jobs.
pub(crate) struct ComparedVersions<'a>(pub(crate) &'a VersionComparison);

fn aliases(row: &ScoredRow) -> String {
    Vec::from_iter(row.aliases.iter().map(ToString::to_string)).join(", ")
}

impl ComparedVersions<'_> {
    /// Returns all columns, with all digits.
    pub(crate) fn csv(&self) -> Result<Vec<u8>, Failure> {
        let metrics = || self.0.metrics.iter().map(|it| it.name.as_str());
        let headings = ["reference", "aliases", "from"].into_iter().chain(metrics());
        let cells = |row: &ScoredRow| {
            let first = [json!(row.reference), json!(aliases(row)), json!(row.from)];
            first.into_iter().chain(metrics().map(|name| json!(row.scores.get(name)))).collect()
        };
        csv_table(&Vec::from_iter(headings.map(String::from)), self.0.models.iter().map(cells))
            .map_err(|error| Failure::new("io", error.to_string()))
    }
}

impl Show for ComparedVersions<'_> {
    fn table(&self, style: Style) -> String {
        let VersionComparison { metric, goal, metrics, models, .. } = self.0;
        let column = |heading: &str, cell: &dyn Fn(&ScoredRow) -> Option<String>| -> Column {
            let cells = models.iter().map(|row| cell(row).unwrap_or_else(|| MISSING.to_owned()));
            (sanitize_line(heading), cells.map(Into::into).collect())
        };
        let mut columns = vec![
            column("model", &|row| Some(row.reference.to_string())),
            column("?aliases", &|row| Some(aliases(row)).filter(|it| !it.is_empty())),
        ];
        for (index, it) in metrics.iter().enumerate() {
            columns.push(column(&metric_heading(index, it), &|row| {
                row.scores.get(&it.name).map(|value| format!("{value:.4}"))
            }));
        }
        columns.push(column("??from", &|row| Some(short_name(&row.from))));
        let table = table_of(style, &columns);
        let ranking = metric.as_deref().zip(*goal).map(|(name, goal)| direction(name, goal));
        let notes = Vec::from_iter(ranking.into_iter().chain(narrow_note(&table.omitted())));
        with_notes(vec![table.text("no models")], &notes, style)
    }

    fn json(&self) -> Value {
        json!(self.0)
    }

    fn quiet(&self) -> String {
        Vec::from_iter(self.0.models.iter().map(|row| row.reference.to_string())).join("\n")
    }
}

/// Section of [the JSON reference](super::json_keys).
pub(super) const JSON_KEYS: &str = "\
### Comparisons with versions

`compare` prints this object if an argument is a registered model.

- `metric`, `goal`: The ranking metric, and `minimize` or `maximize`; `null` without any score.
- `metrics.name`, `metrics.goal`, `metrics.source`: Each column. Its source is `eval_job` or `held_out`.
- `models.reference`: Each version as `model:NAME@2`, and each job as `job:7`, best first.
- `models.aliases`, `models.from`: The aliases and the origin of a version, or the name of a job.
- `models.scores.NAME`: Its value of each metric that was measured.
- `warnings`: Jobs that were left out, and reasons why values are missing or not comparable.";
