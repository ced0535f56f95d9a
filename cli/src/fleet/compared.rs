//! The coordinator's reply to a comparison.

use fleetune_scheduler::compare::Comparison;
use fleetune_scheduler::compare::study::{Study, TestSet};
use serde::Deserialize;

#[derive(Deserialize)]
pub(crate) struct Compared {
    #[serde(flatten)]
    pub(crate) comparison: Comparison,
    /// Names of its metrics in the order of a table.
    pub(crate) columns: Vec<String>,
    /// The comparison's warnings with repeated ones summed up.
    pub(crate) warnings_brief: Vec<String>,
    /// Baselines of its test scores.
    pub(crate) test_sets: Vec<TestSet>,
}

impl From<Comparison> for Compared {
    /// Completes a comparison that the client has made. It has no baselines.
    fn from(comparison: Comparison) -> Self {
        Self {
            columns: comparison.metrics.iter().map(|it| it.name.clone()).collect(),
            warnings_brief: comparison.warnings.clone(),
            test_sets: Vec::new(),
            comparison,
        }
    }
}

impl Compared {
    pub(crate) fn study(&self) -> Study {
        Study::of(&self.comparison, &self.columns, &self.test_sets)
    }
}
