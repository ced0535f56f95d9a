//! Comparison of the result in an answer with the expected one. Formulas are compared as text.

use std::sync::LazyLock;

use fleetune_spec::RewardInput;
use fleetune_spec::recipe::reward::{Extract, Numeric};
use regex::Regex;

use super::number::{Number, plain};
use super::pattern::Pattern;
use crate::parts::judged;

/// Matches a number's surroundings: a variable in front, and a unit behind.
static SURROUNDINGS: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^[A-Za-z] ?= ?| ?\\(?:text|mathrm|mbox)\{[^{}0-9]*\}(?:\^\{?[23]\}?)?$")
        .expect("the pattern is a constant")
});

enum Place {
    LastNumber,
    Boxed,
    Match(Pattern),
}

/// Compiled [`Numeric`].
pub(super) struct Comparison {
    place: Place,
    tolerance: f64,
    reasoning_delimiters: Vec<String>,
}

impl Comparison {
    pub(super) fn new(numeric: &Numeric) -> Result<Self, String> {
        let place = match &numeric.extract {
            Extract::LastNumber => Place::LastNumber,
            Extract::Boxed => Place::Boxed,
            Extract::Regex(source) => Place::Match(Pattern::new(source)?),
        };
        let reasoning_delimiters = numeric.reasoning_delimiters.clone();
        Ok(Self { place, tolerance: numeric.tolerance, reasoning_delimiters })
    }

    /// Returns whether an answer has the result of `solution`, or `None` if that has none.
    pub(super) fn is_correct(
        &self,
        answer: &RewardInput,
        solution: &str,
    ) -> Result<Option<bool>, String> {
        let Some(answer) = self.after_reasoning(answer) else { return Ok(Some(false)) };
        let Some(expected) = result_of(solution).map(Outcome::read) else { return Ok(None) };
        let found = match (&self.place, &expected) {
            (Place::LastNumber, Outcome::Formula(_)) => return Ok(None),
            (Place::LastNumber, _) => Number::last(&plain(answer)).map(Outcome::Number),
            (Place::Boxed, _) => boxed(answer).map(Outcome::read),
            (Place::Match(pattern), _) => pattern.extract(answer.trim_end())?.map(Outcome::read),
        };
        Ok(Some(match (found, expected) {
            (Some(Outcome::Number(a)), Outcome::Number(b)) => a.equals(&b, self.tolerance),
            (Some(Outcome::Formula(a)), Outcome::Formula(b)) => a == b,
            _ => false,
        }))
    }

    fn after_reasoning<'t>(&self, answer: &'t RewardInput) -> Option<&'t str> {
        if self.reasoning_delimiters.is_empty() {
            return Some(match &self.place {
                Place::Match(pattern) => pattern.subject(answer),
                Place::LastNumber | Place::Boxed => judged(answer),
            });
        }
        let after = |text: &'t str| {
            self.reasoning_delimiters.iter().find_map(|end| Some(text.rsplit_once(end.as_str())?.1))
        };
        after(answer.tagged()).or_else(|| after(answer.raw()))
    }
}

/// Result of a problem.
enum Outcome {
    Number(Number),
    /// Text without markup and white space.
    Formula(String),
}

impl Outcome {
    fn read(text: &str) -> Self {
        let text = plain(text);
        let text = text.trim().trim_end_matches('.');
        match Number::whole(SURROUNDINGS.replace_all(text, "").trim()) {
            Some(number) => Self::Number(number),
            None => {
                let words = text.strip_prefix("\\text{").and_then(group);
                let words = words.filter(|words| words.len() + "\\text{}".len() == text.len());
                Self::Formula(words.unwrap_or(text).split_whitespace().collect())
            }
        }
    }
}

/// Returns the result in a solution: its last box, what follows `####`, or all of it unless it is
/// prose.
fn result_of(solution: &str) -> Option<&str> {
    let is_word = |word: &&str| word.len() > 1 && word.chars().all(char::is_alphabetic);
    let is_prose = || solution.split_whitespace().filter(is_word).count() > 1;
    let marked = boxed(solution).or_else(|| Some(solution.rsplit_once("####")?.1));
    marked.or_else(|| (!is_prose()).then_some(solution)).filter(|text| !text.trim().is_empty())
}

/// Returns the content of the last `\boxed{…}`, if its braces close.
fn boxed(text: &str) -> Option<&str> {
    group(text.rsplit_once("\\boxed")?.1.trim_start().strip_prefix('{')?)
}

/// Returns the text up to the brace that closes an open group.
fn group(text: &str) -> Option<&str> {
    let (mut depth, mut bytes) = (0_usize, text.bytes().enumerate());
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'{' => depth += 1,
            b'}' if depth == 0 => return Some(&text[..at]),
            b'}' => depth -= 1,
            _ => {}
        }
    }
    None
}
