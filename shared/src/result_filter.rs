//! Kinds of results, and the filter of their lists on the command line and in the web UI.

use std::str::FromStr;

use fleetune_spec::job_kind::JobKind;
use serde::{Deserialize, Serialize};

use crate::ArtifactKind;

/// Kind of a job's result, as lists name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResultKind {
    /// Adapter for a base model.
    Adapter,
    /// Whole model.
    Model,
    /// Scores of an evaluation.
    Report,
    /// Generated rows.
    Rows,
}

impl ResultKind {
    const ALL: [Self; 4] = [Self::Adapter, Self::Model, Self::Report, Self::Rows];

    /// Returns the kind of the result that a job has stored; `None` for a checkpoint.
    #[must_use]
    pub fn of(job: JobKind, artifact: ArtifactKind) -> Option<Self> {
        match artifact {
            _ if job.makes_rows() => Some(Self::Rows),
            ArtifactKind::Adapter => Some(Self::Adapter),
            ArtifactKind::Model => Some(Self::Model),
            ArtifactKind::Report => Some(Self::Report),
            ArtifactKind::Checkpoint => None,
        }
    }

    /// Returns the word in lists and filters.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Adapter => "adapter",
            Self::Model => "model",
            Self::Report => "report",
            Self::Rows => "rows",
        }
    }
}

impl FromStr for ResultKind {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|kind| kind.as_str() == word);
        found.ok_or_else(|| format!("expected one of {}", Self::ALL.map(Self::as_str).join(", ")))
    }
}

/// Conditions of a `JobFilter` on results. The default accepts all results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultFilter {
    /// Accepted kinds; all kinds if the list is empty.
    pub kinds: Vec<ResultKind>,
    /// Earliest end of the job.
    pub since_ms: Option<u64>,
    /// Time before which the job has ended.
    pub before_ms: Option<u64>,
}

impl ResultFilter {
    /// Returns whether the filter has no condition.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether a result meets all conditions. `ended_ms` is the end of its job.
    #[must_use]
    pub fn passes(&self, kind: Option<ResultKind>, ended_ms: Option<u64>) -> bool {
        (self.kinds.is_empty() || kind.is_some_and(|kind| self.kinds.contains(&kind)))
            && self.since_ms.is_none_or(|since| ended_ms.is_some_and(|end| end >= since))
            && self.before_ms.is_none_or(|before| ended_ms.is_some_and(|end| end < before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_filtered_by_kind() {
        let results = [
            ResultKind::of(JobKind::Train, ArtifactKind::Adapter),
            ResultKind::of(JobKind::Evaluate, ArtifactKind::Report),
            ResultKind::of(JobKind::Generate, ArtifactKind::Report),
            ResultKind::of(JobKind::Train, ArtifactKind::Checkpoint),
        ];
        let passing = |words: &[&str]| {
            let kinds = words.iter().map(|word| word.parse().unwrap()).collect();
            let filter = ResultFilter { kinds, ..ResultFilter::default() };
            results.map(|kind| filter.passes(kind, None))
        };
        assert_eq!(passing(&[]), [true; 4]);
        assert_eq!(passing(&["report"]), [false, true, false, false]);
        assert_eq!(passing(&["adapter", "rows"]), [true, false, true, false]);
        assert!("lora".parse::<ResultKind>().unwrap_err().contains("adapter, model, report, rows"));
    }

    #[test]
    fn a_result_is_either_before_or_since_a_time() {
        let passes = |since_ms, before_ms| {
            ResultFilter { kinds: Vec::new(), since_ms, before_ms }.passes(None, Some(50))
        };
        assert_eq!([passes(Some(50), None), passes(None, Some(50))], [true, false]);
        assert_eq!([passes(Some(51), None), passes(None, Some(51))], [false, true]);
    }
}
