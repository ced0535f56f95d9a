//! The rule by which the losses of two trials can be compared.

use std::collections::BTreeMap;
use std::fmt::Display;

use crate::recipe::keys::Fact;

/// Swept values that change the scale of a trial's loss, such as `beta`. Only losses of equal
/// scales can break a tie of scores.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LossScale<'a>(BTreeMap<&'a str, String>);

impl<'a> LossScale<'a> {
    /// Returns the scale of a trial with these swept values.
    #[must_use]
    pub fn of(values: &'a BTreeMap<String, impl Display>) -> Self {
        let scaling = values.iter().filter(|(key, _)| Fact::Loss.holds_for(key));
        Self(scaling.map(|(key, value)| (key.as_str(), value.to_string())).collect())
    }

    /// Returns a key in which two scales differ; `None` if they are equal.
    pub(crate) fn difference(&self, other: &Self) -> Option<&'a str> {
        let mut keys = self.0.keys().chain(other.0.keys()).copied();
        keys.find(|key| self.0.get(key) != other.0.get(key))
    }
}
