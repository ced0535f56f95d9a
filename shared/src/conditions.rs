//! The rule for comparable scores: they have the same rows, scorer, settings and rules.
//!
//! [`differences`] decides it for sweeps, comparisons, studies and versions. An evaluation job states its
//! [conditions](crate::job_evaluation::JobEvaluation::conditions), and the scheduler those of a training.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Known values of one condition. A score without any agrees with every other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// Value that is equal if, and only if, the condition is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exact: Option<Value>,
    /// Value that stands in for it while some score lacks it, such as the hash of a file that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rough: Option<Value>,
}

impl Condition {
    /// Returns a condition that is known exactly, or not at all.
    #[must_use]
    pub fn exactly(value: Option<Value>) -> Self {
        Self { exact: value, rough: None }
    }
}

/// Subject of a condition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Aspect {
    /// The measured rows.
    Rows,
    /// The function that gives the score.
    Scorer,
    /// All options. Their exact value is an object without the defaults, and its keys differ as
    /// [`Self::Setting`]s.
    Options,
    /// The [rules](crate::score_rules::ScoreRules) of the version that has measured it.
    Rules,
    /// One setting by its name, such as `max_new_tokens`.
    Setting(String),
}

/// Conditions under which a score was measured.
pub type Conditions = BTreeMap<Aspect, Condition>;

/// Condition in which scores differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Its subject.
    pub aspect: Aspect,
    /// Whether the condition is known to differ, and not only something that stands in for it.
    pub is_exact: bool,
    /// Value for each score, where it is known.
    pub values: Vec<Option<Value>>,
}

/// Returns the conditions in which scores differ. Without any, they are comparable.
#[must_use]
pub fn differences(scores: &[&Conditions]) -> Vec<Difference> {
    let mut found = Vec::new();
    let mut aspects = BTreeSet::new();
    aspects.extend(scores.iter().flat_map(|it| it.keys()));
    for aspect in aspects {
        let conditions = Vec::from_iter(scores.iter().map(|it| it.get(aspect)));
        let exact = || conditions.iter().map(|it| it.as_ref()?.exact.as_ref());
        let rough = || conditions.iter().map(|it| it.as_ref()?.rough.as_ref());
        let lacks_exact =
            conditions.iter().flatten().any(|it| it.exact.is_none() && it.rough.is_some());
        if differ(exact()) {
            let values = Vec::from_iter(exact().map(Option::<&Value>::cloned));
            if *aspect == Aspect::Options {
                // An option that all scores also have as a setting is compared there, in parts.
                let is_setting =
                    |it: &Difference| scores.iter().all(|all| all.contains_key(&it.aspect));
                found.extend(by_keys(&values).into_iter().filter(|it| !is_setting(it)));
            } else {
                found.push(Difference { aspect: aspect.clone(), is_exact: true, values });
            }
        } else if lacks_exact && differ(rough()) {
            let values = rough().map(Option::<&Value>::cloned).collect();
            found.push(Difference { aspect: aspect.clone(), is_exact: false, values });
        }
    }
    found
}

/// Returns the names of the settings behind a difference of `scores`. Those of rows are the keys that
/// choose them, as far as their rough values have any.
#[must_use]
pub fn differing_settings(difference: &Difference, scores: &[&Conditions]) -> Vec<String> {
    let rows = || Vec::from_iter(scores.iter().map(|it| it.get(&Aspect::Rows)?.rough.clone()));
    let aspects = match &difference.aspect {
        Aspect::Rows => by_keys(&rows()).into_iter().map(|it| it.aspect).collect(),
        other => vec![other.clone()],
    };
    let name = |aspect| if let Aspect::Setting(name) = aspect { Some(name) } else { None };
    aspects.into_iter().filter_map(name).collect()
}

fn differ<'a>(values: impl Iterator<Item = Option<&'a Value>>) -> bool {
    let mut known = values.flatten();
    known.next().is_some_and(|first| known.any(|other| other != first))
}

/// Returns the keys in which objects differ. An absent key is `null`.
fn by_keys(objects: &[Option<Value>]) -> Vec<Difference> {
    let keys = objects.iter().flatten().filter_map(Value::as_object).flat_map(|it| it.keys());
    let of_key = |key: &String| {
        let values = Vec::from_iter(objects.iter().map(|it| Some(it.as_ref()?[key].clone())));
        // An object, such as a recipe, can differ in keys that change no score.
        let is_exact = !values.iter().flatten().any(Value::is_object);
        Difference { aspect: Aspect::Setting(key.clone()), is_exact, values }
    };
    BTreeSet::from_iter(keys)
        .into_iter()
        .map(of_key)
        .filter(|it| differ(it.values.iter().map(Option::as_ref)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `is_exact` of the difference between scores with these exact and rough rows.
    fn verdict(rows: &[(Option<u8>, Option<u8>)]) -> Option<bool> {
        let all = Vec::from_iter(rows.iter().map(|(exact, rough)| {
            let rows = Condition { exact: exact.map(Value::from), rough: rough.map(Value::from) };
            Conditions::from([(Aspect::Rows, rows)])
        }));
        differences(&Vec::from_iter(&all)).pop().map(|it| it.is_exact)
    }

    #[test]
    fn rough_values_count_only_while_an_exact_one_is_missing() {
        assert_eq!(verdict(&[(Some(1), Some(1)), (Some(2), Some(1))]), Some(true));
        assert_eq!(verdict(&[(Some(1), Some(1)), (Some(1), Some(2)), (None, None)]), None);
        assert_eq!(verdict(&[(Some(1), Some(1)), (None, Some(2))]), Some(false));
        assert_eq!(verdict(&[(Some(1), Some(1)), (None, Some(1))]), None);
        assert_eq!(verdict(&[(Some(1), Some(1)), (None, Some(1)), (Some(2), Some(1))]), Some(true));
    }
}
