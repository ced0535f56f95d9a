//! `fleetune compare` with registered versions: one line for each version or job.

use fleetune_scheduler::compare::csv_table;
use fleetune_scheduler::compare::versions::{ScoredRow, VersionComparison};
use fleetune_shared::recipe::SweepGoal;
use serde_json::{Value, json};

use super::jobs::short_name;
use super::value_texts::MISSING;
use super::{Colour, Show, Style, Table, sanitize_line};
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
        let scores = Vec::from_iter(metrics.iter().enumerate().map(|(index, it)| {
            format!("{}{}", if index == 0 { ">" } else { "?>" }, sanitize_line(&it.name))
        }));
        let headings = ["model", "?aliases"].into_iter().chain(scores.iter().map(String::as_str));
        let mut table = Table::new(style, &Vec::from_iter(headings.chain(["??from"])));
        for row in models {
            let value = |name: &String| row.scores.get(name).map(|value| format!("{value:.4}"));
            let aliases = Some(aliases(row)).filter(|it| !it.is_empty());
            let first = [Some(row.reference.to_string()), aliases].into_iter();
            let cells = first.chain(metrics.iter().map(|it| value(&it.name)));
            let cells = cells.chain([Some(short_name(&row.from))]);
            table.row_of(cells.map(|it| it.unwrap_or_else(|| MISSING.into()).into()).collect());
        }
        let mut notes = Vec::from_iter(metric.iter().map(|name| {
            let better = if *goal == Some(SweepGoal::Minimize) { "lower" } else { "higher" };
            format!("the ranking metric is {name}, and {better} is better")
        }));
        if !table.omitted().is_empty() {
            notes.push(format!("`--json` also has {}", table.omitted().join(", ")));
        }
        let notes = notes.iter().map(|note| style.paint(Colour::Quiet, &sanitize_line(note)));
        format!("{}\n\n{}", table.text("no models"), Vec::from_iter(notes).join("\n"))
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
