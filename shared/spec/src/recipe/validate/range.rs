//! Checks of single values.

use std::fmt::Display;

use super::super::RecipeError;

/// Refuses a value that has no meaning. A value that only breaks a rule needs [`Rules::refuse`].
pub(crate) fn refuse<T>(
    key: &str,
    found: impl Display,
    expected: impl Display,
) -> Result<T, RecipeError> {
    Err(RecipeError::Value {
        key: key.into(),
        found: found.to_string(),
        expected: expected.to_string(),
    })
}

/// Minimum of rates, epochs and factors that must be above zero.
pub(super) const SMALLEST: f64 = 1e-12;

/// Formats a bound. Small values are in scientific notation.
fn short(bound: f64) -> String {
    if bound != 0.0 && bound < 1e-3 { format!("{bound:e}") } else { bound.to_string() }
}

/// Whether ranges and combinations of keys are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rules {
    /// For a new recipe.
    Enforced,
    /// For a new recipe, but without the rules of [`Self::absent`].
    SurplusAllowed,
    /// For a stored recipe, which has passed the rules of the version that accepted it.
    Waived,
}

impl Rules {
    /// Returns the result of a check, or the default if it fails and the rules are waived.
    pub(super) fn waive<T: Default>(
        self,
        checked: Result<T, RecipeError>,
    ) -> Result<T, RecipeError> {
        match self {
            Self::Enforced | Self::SurplusAllowed => checked,
            Self::Waived => Ok(checked.unwrap_or_default()),
        }
    }

    /// Reports a broken rule.
    pub(super) fn refuse(
        self,
        key: &str,
        found: impl Display,
        expected: impl Display,
    ) -> Result<(), RecipeError> {
        self.waive(refuse(key, found, expected))
    }

    /// Refuses the first key that is set. All rules that only a removal satisfies pass through here.
    pub(super) fn absent(self, keys: &[(&str, bool)], when: &str) -> Result<(), RecipeError> {
        match keys.iter().find(|(_, set)| *set && self != Self::SurplusAllowed) {
            Some((key, _)) => self.refuse(key, "set", format!("it to be left out {when}")),
            None => Ok(()),
        }
    }

    /// Returns the value, or the default, if it is in `low..=high`. NaN is in no range.
    pub(super) fn number(
        self,
        key: &str,
        value: Option<f64>,
        default: f64,
        low: f64,
        high: f64,
    ) -> Result<f64, RecipeError> {
        let value = value.unwrap_or(default);
        if !(low..=high).contains(&value) {
            self.refuse(key, value, format!("{} to {}", short(low), short(high)))?;
        }
        Ok(value)
    }

    pub(super) fn count(
        self,
        key: &str,
        value: Option<u64>,
        default: u64,
        low: u64,
        high: u64,
    ) -> Result<usize, RecipeError> {
        let value = value.unwrap_or(default);
        if !(low..=high).contains(&value) {
            self.refuse(key, value, format!("{low} to {high}"))?;
        }
        usize::try_from(value).or_else(|_| refuse(key, value, "a smaller number"))
    }

    pub(super) fn path(
        self,
        key: &'static str,
        value: Option<&String>,
    ) -> Result<Option<String>, RecipeError> {
        if let Some(text) = value.filter(|text| text.is_empty() || text.contains('\0')) {
            self.refuse(key, format!("{text:?}"), "a path")?;
        }
        Ok(value.cloned())
    }
}
