//! Stages of a pipeline that test every trial of a sweep, and the request that submits them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Annotation, PipelineSpec};

/// Stage with `trials: all`. When its sweep has ended, the coordinator makes one stage for each trial
/// from one of the templates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrialTests {
    /// One for each way in which trials are evaluated. Views show the first until the trials are known.
    pub templates: Vec<TestTemplate>,
    /// Whether no test measures a base. Otherwise the first test of each base does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_base: bool,
}

/// Evaluation stage that never runs itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TestTemplate {
    /// Index of the stage.
    pub stage: u32,
    /// Swept values of the trials that the template was made for. A single template needs none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trials: Vec<BTreeMap<String, Value>>,
}

impl TrialTests {
    /// Returns the stage of the template that shares the most values with a trial. Of equal ones it is the
    /// first, so a value that an extension has added gets the template of the first trial.
    #[must_use]
    pub fn template_for(&self, values: &BTreeMap<String, Value>) -> Option<u32> {
        let count_shared = |known: &BTreeMap<String, Value>| {
            known.iter().filter(|(key, value)| values.get(*key) == Some(value)).count()
        };
        let templates = self.templates.iter().rev();
        Some(templates.max_by_key(|it| it.trials.iter().map(count_shared).max())?.stage)
    }
}

/// Request of `Pipelines/Submit` and `Pipelines/Check`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PipelineRequest {
    /// A retry with the same id gets the first reply. A check ignores it.
    pub request_id: String,
    /// The pipeline, with the templates among its stages.
    pub spec: PipelineSpec,
    /// Its stages with `trials: all`.
    pub trial_tests: Vec<TrialTests>,
    /// Tags and note for all its jobs: none, or one.
    pub annotations: Vec<Annotation>,
}

/// Reply of `Pipelines/Submit`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PipelineReply {
    /// Name that the pipeline has got.
    pub pipeline: String,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_trial_gets_the_template_with_the_most_of_its_values() {
        let tests: TrialTests = serde_json::from_value(json!({"templates": [
            {"stage": 1, "trials": [{"model": "a", "r": 4}, {"model": "a", "r": 8}]},
            {"stage": 2, "trials": [{"model": "b", "r": 4}, {"model": "b", "r": 8}]},
        ]}))
        .unwrap();
        for (model, rank, stage) in [("a", 8, 1), ("b", 4, 2), ("b", 16, 2), ("c", 8, 1)] {
            let values = serde_json::from_value(json!({"model": model, "r": rank, "seed": 1}));
            assert_eq!(tests.template_for(&values.unwrap()), Some(stage), "{model} {rank}");
        }
    }
}
