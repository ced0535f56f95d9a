//! Test scores that a version keeps after their evaluation job is removed.

use std::collections::BTreeMap;

use fleetune_analysis::tool_use::is_tool_metric;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::JobId;
use crate::conditions::{Aspect, Condition, Conditions, differences};
use crate::job_evaluation::JobEvaluation;
use crate::main_score::MainScore;
use crate::view::JobView;

/// Number of the newest evaluations that a version keeps. Members apply this limit to entries of the
/// log, so another value needs a new protocol number.
pub const TESTS_PER_VERSION_MAX: usize = 20;
/// Hexadecimal digits that stand for a private value.
const DIGEST_DIGITS: usize = 12;

/// Scores of one evaluation job. Every user of the fleet may read them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TestScores {
    /// The evaluation job, which may have been removed since.
    pub evaluation: JobId,
    /// Name of the file with the rows.
    pub rows_name: String,
    /// Number of rows.
    pub rows: u64,
    /// Settings that the scores depend on, such as `max_new_tokens 64`.
    pub settings: Vec<String>,
    /// Finite scores by name.
    pub values: BTreeMap<String, f64>,
    /// Scores of the base, if the job measured it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub base_values: BTreeMap<String, f64>,
    /// Score that is shown first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub main: Option<MainScore>,
    /// Clause about rows that were trained on, left out or spoiled by a setting. The text is untrusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<String>,
    /// Digest of the rows before the trained ones were left out, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given_rows: Option<String>,
    /// Conditions of each score, with digests in place of texts and hashes.
    conditions: BTreeMap<String, Vec<(Aspect, Condition)>>,
}

impl TestScores {
    /// Describes an evaluation job; `None` if it has no finite score. `base_values` are the scores of
    /// its base.
    #[must_use]
    pub fn of(
        job: &JobView,
        evaluation: &JobEvaluation,
        mut base_values: BTreeMap<String, f64>,
    ) -> Option<Self> {
        let summary = job.summary.as_ref()?;
        let mut values = summary.results.clone();
        for scores in [&mut values, &mut base_values] {
            scores.retain(|name, value| value.is_finite() && !is_tool_metric(name));
        }
        let mut settings = evaluation.settings(values.keys());
        settings.extend(job.quantization.clone());
        let conditions = |score: &String| (score.clone(), concealed(evaluation.conditions(score)));
        (!values.is_empty()).then(|| Self {
            evaluation: job.id,
            rows_name: evaluation.rows_name(),
            rows: summary.rows,
            settings,
            conditions: values.keys().map(conditions).collect(),
            values,
            base_values,
            main: job.main_score.clone(),
            mark: job.score_mark.clone(),
            given_rows: Some(digest(&json!(evaluation.given_row_hashes()))),
        })
    }

    /// Returns the conditions of a score, to compare with those of other [`TestScores`].
    #[must_use]
    pub fn conditions(&self, score: &str) -> Conditions {
        self.conditions.get(score).into_iter().flatten().cloned().collect()
    }

    /// Returns whether both were given the same rows, and have measured a score alike. Each may have left out
    /// other trained rows.
    #[must_use]
    pub fn is_measured_like(&self, other: &Self, score: &str) -> bool {
        let has_rows = self.given_rows.is_some() && self.given_rows == other.given_rows;
        let found = differences(&[&self.conditions(score), &other.conditions(score)]);
        found.iter().all(|it| has_rows && it.aspect == Aspect::Rows)
    }

    /// Returns the scores with the main one first.
    #[must_use]
    pub fn sorted(&self) -> Vec<(&String, &f64)> {
        MainScore::sorted(self.main.as_ref(), &self.values)
    }

    /// Returns whether this evaluation has measured each score of `other` under the same conditions.
    fn repeats(&self, other: &Self) -> bool {
        other.values.keys().all(|score| {
            self.values.contains_key(score)
                && differences(&[&self.conditions(score), &other.conditions(score)]).is_empty()
        })
    }

    /// Returns the evaluations that a version keeps of `known` and `new`, oldest first: the newest
    /// [`TESTS_PER_VERSION_MAX`] that no later one repeats.
    #[must_use]
    pub fn kept(known: &[Self], new: Vec<Self>) -> Vec<Self> {
        let mut all = Vec::from_iter(new.into_iter().chain(known.iter().cloned()));
        all.sort_by_key(|it| it.evaluation);
        let mut kept: Vec<Self> = Vec::new();
        for scores in all.into_iter().rev() {
            let is_known =
                |later: &Self| later.evaluation == scores.evaluation || later.repeats(&scores);
            if kept.len() < TESTS_PER_VERSION_MAX && !kept.iter().any(is_known) {
                kept.push(scores);
            }
        }
        kept.reverse();
        kept
    }
}

/// Replaces the private values of conditions by digests, which are equal if the values are. The hash
/// of a file is private too, since it lets a job read that file.
fn concealed(conditions: Conditions) -> Vec<(Aspect, Condition)> {
    let conceal = |(aspect, Condition { exact, rough }): (Aspect, Condition)| {
        let exact = exact.map(|value| match value {
            Value::Object(options) if aspect == Aspect::Options => {
                options.into_iter().map(|(key, value)| (key, public_value(value))).collect()
            }
            value => public_value(value),
        });
        (aspect, Condition { exact, rough: rough.map(public_value) })
    };
    conditions.into_iter().map(conceal).collect()
}

fn public_value(value: Value) -> Value {
    if JobEvaluation::shown(&value).is_some() {
        return value;
    }
    let digest = digest(&value);
    // `differences` is less sure about objects.
    if value.is_object() { json!({"digest": digest}) } else { digest.into() }
}

fn digest(value: &Value) -> String {
    blake3::hash(value.to_string().as_bytes()).to_hex()[..DIGEST_DIGITS].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conditions(rows: &str, options: Value) -> Conditions {
        Conditions::from([
            (Aspect::Rows, Condition::exactly(Some(json!([rows])))),
            (Aspect::Options, Condition::exactly(Some(options))),
        ])
    }

    fn scores(evaluation: u64, rows: &str, names: &[&str]) -> TestScores {
        let of_score = |name: &&str| ((*name).to_owned(), concealed(conditions(rows, json!({}))));
        TestScores {
            evaluation: JobId(evaluation),
            rows_name: "test.csv".into(),
            rows: 9,
            settings: Vec::new(),
            values: names.iter().map(|name| ((*name).to_owned(), 0.5)).collect(),
            base_values: BTreeMap::new(),
            main: None,
            mark: None,
            given_rows: None,
            conditions: names.iter().map(of_score).collect(),
        }
    }

    #[test]
    fn concealed_conditions_differ_as_before_and_show_no_text_or_hash() {
        let first = conditions("hash-a", json!({"limit": 5, "fewshot_rows": ["secret"]}));
        let second = conditions("hash-b", json!({"limit": 5, "fewshot_rows": ["other"]}));
        let aspects = |a: &Conditions, b: &Conditions| {
            Vec::from_iter(differences(&[a, b]).into_iter().map(|it| it.aspect))
        };
        let [a, b] = [&first, &second].map(|it| Conditions::from_iter(concealed(it.clone())));
        assert_eq!(aspects(&a, &b), aspects(&first, &second));
        assert_eq!(aspects(&a, &b).len(), 2);
        let text = json!(concealed(first)).to_string();
        assert!(!text.contains("secret") && !text.contains("hash-a"), "{text}");
    }

    #[test]
    fn a_version_keeps_the_newest_evaluation_of_each_kind() {
        let ids = |all: Vec<TestScores>| Vec::from_iter(all.iter().map(|it| it.evaluation.0));
        let known = [scores(2, "a", &["acc"]), scores(3, "b", &["acc", "loss"])];
        let new =
            vec![scores(1, "a", &["acc"]), scores(3, "b", &["acc"]), scores(4, "b", &["acc"])];
        assert_eq!(ids(TestScores::kept(&known, new)), [2, 3, 4]);
        assert_eq!(ids(TestScores::kept(&known, vec![scores(5, "a", &["acc", "loss"])])), [3, 5]);
        let many = (1..=30).map(|id| scores(id, &id.to_string(), &["acc"])).collect();
        assert_eq!(ids(TestScores::kept(&[], many)), Vec::from_iter(11..=30));
    }
}
