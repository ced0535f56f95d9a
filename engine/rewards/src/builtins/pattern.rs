//! Regular expressions over answers, with limited cost.

use fancy_regex::{Regex, RegexBuilder};
use fleetune_spec::RewardInput;

use crate::parts::judged;

/// Backtracking steps for one search. Only look-around and back-references take any.
const STEPS_MAX: usize = 4_000_000;

/// Compiled regular expression.
pub(super) struct Pattern(Regex);

impl Pattern {
    pub(super) fn new(source: &str) -> Result<Self, String> {
        Self::with_steps(source, STEPS_MAX)
    }

    fn with_steps(source: &str, steps: usize) -> Result<Self, String> {
        let regex = RegexBuilder::new(source).backtrack_limit(steps).build();
        regex.map(Self).map_err(|error| format!("`{source}` is no regular expression: {error}"))
    }

    /// Returns the text of an answer that the pattern is about: with the reasoning if it names its tag, else the reply.
    pub(super) fn subject<'a>(&self, answer: &'a RewardInput) -> &'a str {
        if self.0.as_str().contains("think>") { answer.tagged() } else { judged(answer) }
    }

    /// Returns whether it matches its [`Self::subject`], or else the completion as the model wrote it.
    pub(super) fn matches(&self, answer: &RewardInput) -> Result<bool, String> {
        let subject = self.subject(answer);
        Ok(self.is_match(subject)?
            || (subject != answer.completion && self.is_match(&answer.completion)?))
    }

    fn is_match(&self, text: &str) -> Result<bool, String> {
        self.0.is_match(text).map_err(|error| self.too_slow(&error))
    }

    /// Returns the last match: its first group that has matched, or else all of it.
    pub(super) fn extract<'t>(&self, text: &'t str) -> Result<Option<&'t str>, String> {
        let mut last = None;
        for groups in self.0.captures_iter(text) {
            let groups = groups.map_err(|error| self.too_slow(&error))?;
            // A pattern such as `(.*)$` also matches the empty text behind its real match.
            if groups.get(0).is_some_and(|whole| !whole.as_str().is_empty()) || last.is_none() {
                last = groups.iter().skip(1).flatten().next().or_else(|| groups.get(0));
            }
        }
        Ok(last.map(|found| found.as_str()))
    }

    fn too_slow(&self, error: &fancy_regex::Error) -> String {
        format!(
            "`{}` takes too long on an answer ({error}); use fewer nested repetitions, or no \
             look-around",
            self.0.as_str()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_much_backtracking_is_an_error() {
        let (pattern, text) = (Pattern::with_steps(r"(a|aa)+\1b", 1000).unwrap(), "a".repeat(40));
        assert!(pattern.is_match(&text).unwrap_err().contains("takes too long"));
        assert!(pattern.extract(&text).unwrap_err().contains("takes too long"));
    }
}
