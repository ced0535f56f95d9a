//! References to versions, as commands, recipes and routes take them.
//!
//! [`JobRef`] reads a text such as `model:qtype` as a plain name. A path, job or sweep of that very
//! name therefore keeps its meaning, and callers ask for a [`ModelRef`] only if there is none.

use std::fmt;
use std::str::FromStr;

use fleetune_spec::abridge::quoted;
use fleetune_spec::recipe::RecipeKeys;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::JobRef;
use crate::job_ref::BASE;
use crate::model_names::{Alias, ModelName, ModelNameError, NEWEST, version_digits};
use crate::recipe::SweepValues;

const MODEL: &str = "model:";

/// Version that the part of a reference after `@`, or a revision of the hub, chooses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VersionChoice {
    /// The version with the highest number.
    Newest,
    /// The version with this number.
    Number(u64),
    /// The version that has this alias now.
    Alias(Alias),
}

/// Reference such as `model:qtype`, `model:qtype@2` or `model:qtype@prod`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ModelRef {
    /// Name of the model.
    pub name: ModelName,
    /// `None` if the text has no `@`. Such a reference loads the newest version.
    pub choice: Option<VersionChoice>,
}

/// One version of a model. It displays as the reference that always means this version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VersionId {
    /// Name of the model.
    pub name: ModelName,
    /// Number of the version, from 1.
    pub number: u64,
}

impl FromStr for VersionChoice {
    type Err = ModelNameError;

    fn from_str(text: &str) -> Result<Self, ModelNameError> {
        if NEWEST.contains(&text) {
            return Ok(Self::Newest);
        }
        let Some(digits) = version_digits(text) else { return text.parse().map(Self::Alias) };
        match digits.parse() {
            Ok(number @ 1..) => Ok(Self::Number(number)),
            _ => Err(ModelNameError(format!(
                "{} is not a version, expected a number from 1",
                quoted(text)
            ))),
        }
    }
}

/// Parses a reference with or without `model:`, for the commands that take only models.
impl FromStr for ModelRef {
    type Err = ModelNameError;

    fn from_str(text: &str) -> Result<Self, ModelNameError> {
        let text = text.strip_prefix(MODEL).unwrap_or(text);
        Ok(match text.split_once('@') {
            Some((name, choice)) => Self { name: name.parse()?, choice: Some(choice.parse()?) },
            None => Self { name: text.parse()?, choice: None },
        })
    }
}

impl ModelRef {
    /// Parses a text that starts with `model:`; `None` for any other.
    #[must_use]
    pub fn prefixed(text: &str) -> Option<Result<Self, ModelNameError>> {
        text.starts_with(MODEL).then(|| text.parse())
    }

    /// Parses the version in a text such as `base:model:qtype@2`, the base of its adapter; `None`
    /// for any other text.
    #[must_use]
    pub fn of_base(text: &str) -> Option<Self> {
        Self::prefixed(text.strip_prefix(BASE)?)?.ok()
    }

    /// Returns the version if the reference names it by its number, and so can never move.
    #[must_use]
    pub fn fixed(&self) -> Option<VersionId> {
        let Some(VersionChoice::Number(number)) = self.choice else { return None };
        Some(VersionId { name: self.name.clone(), number })
    }
}

impl VersionId {
    /// Returns the name by which commands and `/v1` take the base of this version.
    #[must_use]
    pub fn base_name(&self) -> String {
        format!("{BASE}{self}")
    }
}

impl From<VersionId> for ModelRef {
    fn from(VersionId { name, number }: VersionId) -> Self {
        Self { name, choice: Some(VersionChoice::Number(number)) }
    }
}

impl TryFrom<String> for ModelRef {
    type Error = ModelNameError;

    fn try_from(text: String) -> Result<Self, ModelNameError> {
        text.parse()
    }
}

impl From<ModelRef> for String {
    fn from(reference: ModelRef) -> Self {
        reference.to_string()
    }
}

impl fmt::Display for ModelRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MODEL}{}", self.name)?;
        match &self.choice {
            None => Ok(()),
            Some(VersionChoice::Newest) => write!(f, "@{}", NEWEST[0]),
            Some(VersionChoice::Number(number)) => write!(f, "@{number}"),
            Some(VersionChoice::Alias(alias)) => write!(f, "@{alias}"),
        }
    }
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ModelRef::from(self.clone()).fmt(f)
    }
}

/// Returns whether a name has the prefix of a job's result or of a registered version.
#[must_use]
pub fn names_stored_weights(name: &str) -> bool {
    JobRef::prefixed(name).is_some() || ModelRef::prefixed(name).is_some()
}

/// Returns the names of the weights that become the inputs of a recipe's jobs: its model, its
/// initial adapter and its reward models, also among the values and conditions of its sweep.
pub fn weight_names(recipe: &mut RecipeKeys) -> Vec<&mut String> {
    let mut names = Vec::new();
    names.extend(recipe.model_name_or_path.as_mut());
    names.extend(recipe.init_adapter.as_mut());
    let mut rewards = Vec::from_iter(recipe.rewards.iter_mut().flatten());
    for (key, values) in recipe.sweep.iter_mut().flat_map(|sweep| &mut sweep.parameters) {
        let (values, when) = match values {
            SweepValues::Choice(values) => (values.as_mut_slice(), None),
            SweepValues::Options(it) => (it.values.as_mut_slice(), Some(&mut it.when)),
            SweepValues::Range(it) => (Default::default(), Some(&mut it.when)),
        };
        let own = values.iter_mut().map(|value| (key, value));
        for (key, value) in own.chain(when.into_iter().flatten()) {
            match (key.as_str(), value) {
                ("rewards", Value::Array(entries)) => rewards.extend(entries),
                ("model_name_or_path" | "init_adapter", Value::Array(choices)) => {
                    names.extend(choices.iter_mut().filter_map(text_of));
                }
                ("model_name_or_path" | "init_adapter", name) => names.extend(text_of(name)),
                _ => {}
            }
        }
    }
    names.extend(rewards.into_iter().filter_map(|entry| text_of(entry.get_mut("model")?)));
    names
}

fn text_of(value: &mut Value) -> Option<&mut String> {
    if let Value::String(text) = value { Some(text) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_chooses_the_newest_version_a_number_or_an_alias() {
        let choice = |text: &str| ModelRef::prefixed(text).unwrap().map(|it| it.choice);
        assert_eq!(choice("model:q"), Ok(None));
        for (texts, expected) in [
            ("latest main", VersionChoice::Newest),
            ("2 v2 02", VersionChoice::Number(2)),
            ("best", VersionChoice::Alias("best".parse().unwrap())),
        ] {
            for text in texts.split(' ') {
                assert_eq!(
                    choice(&format!("model:q@{text}")),
                    Ok(Some(expected.clone())),
                    "{text}"
                );
            }
        }
        for bad in
            ["model:", "model:q@", "model:q@0", "model:q@1@2", "model:q@99999999999999999999"]
        {
            assert!(choice(bad).is_err(), "{bad}");
        }
        assert_eq!(ModelRef::prefixed("models:q"), None);
        assert_eq!(ModelRef::of_base("base:model:q@2").unwrap().to_string(), "model:q@2");
    }

    #[test]
    fn random_references_read_back_and_stay_plain_names_of_jobs() {
        let parts = Vec::from_iter("model:|q|@|v|2|0|latest|best|.|-|/|é|:|job:".split('|'));
        let mut valid = 0;
        for seed in 0..20_000_u32 {
            let bytes = blake3::hash(&seed.to_le_bytes()).as_bytes().map(usize::from);
            let rest = bytes[1..=1 + bytes[0] % 4].iter().map(|at| parts[at % parts.len()]);
            let text = format!("{MODEL}{}", String::from_iter(rest));
            let Some(Ok(found)) = ModelRef::prefixed(&text) else { continue };
            assert_eq!(found.to_string().parse(), Ok(found), "{text}");
            assert!(text.parse::<JobRef>().unwrap().plain_name().is_some(), "{text}");
            assert_eq!(JobRef::unless_path(&text, || false), None, "{text}");
            valid += 1;
        }
        assert!(valid > 1000, "{valid}");
    }

    #[test]
    fn all_weights_of_a_recipe_and_its_sweep_are_named() {
        let mut recipe = RecipeKeys::read(
            "model_name_or_path: a\ninit_adapter: b\nrewards: [json, {model: c}, {judge: x}]\n\
             sweep: {parameters: {init_adapter: [d], rewards: [[{model: e}]], system_prompt: [y],\
             r: {values: [4], when: {init_adapter: d}}}}",
        )
        .unwrap();
        let mut names = weight_names(&mut recipe);
        names.sort();
        assert_eq!(names, ["a", "b", "c", "d", "d", "e"]);
    }
}
