//! Regular expressions of recipes and adapters, in Python's syntax and with limited cost.

use fancy_regex::RegexBuilder as BacktrackingBuilder;
use regex::RegexBuilder;
use thiserror::Error;

/// Error for a key that selects no modules or is invalid.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("`{key}` is {found}, expected {expected}")]
pub struct TargetError {
    /// Name of the key.
    pub key: &'static str,
    /// Value found.
    pub found: String,
    /// Values allowed.
    pub expected: String,
}

impl TargetError {
    pub(crate) fn new(
        key: &'static str,
        found: impl Into<String>,
        expected: impl Into<String>,
    ) -> Self {
        Self { key, found: found.into(), expected: expected.into() }
    }
}

/// Maximum size of a compiled expression.
pub const COMPILED_BYTES_MAX: usize = 1 << 20;

/// Maximum length of an expression with look-around or back-references, in characters after
/// expanding its counted repetitions. The backtracking engine has no size limit for them.
pub const EXPANDED_CHARS_MAX: usize = 1 << 13;

/// Maximum number of backtracking steps per name. Names have about 40 characters, so two nested
/// `.*` take about 1,000 steps.
pub const STEPS_MAX: usize = 1 << 14;

/// Compiled regular expression, with the key it comes from.
#[derive(Clone, Debug)]
pub struct Expression {
    key: &'static str,
    written: String,
    engine: Engine,
}

#[derive(Clone, Debug)]
enum Engine {
    /// Runs in linear time.
    Linear(regex::Regex),
    /// Supports look-around and back-references.
    Backtracking(fancy_regex::Regex),
}

impl Expression {
    /// Compiles `written`, the value of `key`. It matches anywhere in a name, like Python's
    /// `re.search`.
    ///
    /// # Errors
    /// [`TargetError`] if the text is not a regular expression or compiles to too much.
    pub fn new(key: &'static str, written: &str) -> Result<Self, TargetError> {
        Self::within(key, written, written)
    }

    /// Compiles `written` like [`Self::new`], but it matches only whole names, like Python's
    /// `re.fullmatch`.
    pub(super) fn full_match(key: &'static str, written: &str) -> Result<Self, TargetError> {
        Self::within(key, written, &format!("^(?:{written})$"))
    }

    /// Compiles `text`, which contains `written`.
    pub(super) fn within(
        key: &'static str,
        written: &str,
        text: &str,
    ) -> Result<Self, TargetError> {
        let refuse = |expected: String| {
            TargetError::new(key, format!("`{}`", written.escape_debug()), expected)
        };
        // Compile it alone first: `a)|(b` is invalid, even if surrounding parentheses make it
        // valid.
        let mut engine = compile(written).map_err(refuse)?;
        if text != written {
            engine = compile(text).map_err(refuse)?;
        }
        Ok(Self { key, written: written.to_owned(), engine })
    }

    /// Returns whether `name` matches.
    ///
    /// # Errors
    /// [`TargetError`] if backtracking takes more than a fixed number of steps.
    pub fn is_match(&self, name: &str) -> Result<bool, TargetError> {
        match &self.engine {
            Engine::Linear(regex) => Ok(regex.is_match(name)),
            Engine::Backtracking(regex) => regex.is_match(name).map_err(|_| self.too_slow(name)),
        }
    }

    /// Returns the text of the capture group `group` if `name` matches.
    ///
    /// # Errors
    /// As [`Self::is_match`].
    pub(super) fn capture<'n>(
        &self,
        group: &str,
        name: &'n str,
    ) -> Result<Option<&'n str>, TargetError> {
        Ok(match &self.engine {
            Engine::Linear(regex) => {
                regex.captures(name).and_then(|found| found.name(group)).map(|part| part.as_str())
            }
            Engine::Backtracking(regex) => {
                let found = regex.captures(name).map_err(|_| self.too_slow(name))?;
                found.and_then(|found| found.name(group)).map(|part| part.as_str())
            }
        })
    }

    fn too_slow(&self, name: &str) -> TargetError {
        TargetError::new(
            self.key,
            format!("`{}`", self.written.escape_debug()),
            format!(
                "an expression that takes at most {STEPS_MAX} backtracking steps on `{}`; use fewer nested \
                 repetitions, or a list of names",
                name.escape_debug()
            ),
        )
    }
}

/// Compiles a regular expression.
///
/// # Errors
/// A description of the expressions allowed.
fn compile(text: &str) -> Result<Engine, String> {
    match RegexBuilder::new(text).size_limit(COMPILED_BYTES_MAX).build() {
        Ok(regex) => return Ok(Engine::Linear(regex)),
        Err(regex::Error::CompiledTooBig(_)) => {
            return Err("one that compiles to less than 1 MiB".into());
        }
        Err(_) => {}
    }
    if expanded_chars(text) > EXPANDED_CHARS_MAX {
        return Err(format!(
            "a regular expression; with look-around or back-references at most {EXPANDED_CHARS_MAX} characters, counted \
             repetitions written out"
        ));
    }
    BacktrackingBuilder::new(text)
        .backtrack_limit(STEPS_MAX)
        .delegate_size_limit(COMPILED_BYTES_MAX)
        .build()
        .map(Engine::Backtracking)
        .map_err(|error| format!("a regular expression in Python's syntax ({error})"))
}

/// Returns an upper bound of the length of `text` after expanding its counted repetitions, as if
/// they were all nested.
fn expanded_chars(text: &str) -> usize {
    let counts = text.split('{').skip(1).map(|rest| {
        let inside = rest.split('}').next().unwrap_or_default();
        inside.split(',').filter_map(|count| count.trim().parse::<usize>().ok()).max().unwrap_or(1)
    });
    counts.fold(text.chars().count(), |chars, count| chars.saturating_mul(count.max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const Q0: &str = "model.layers.0.self_attn.q_proj";
    const UP: &str = "model.layers.1.mlp.up_proj";

    fn full_match(text: &str) -> Expression {
        Expression::full_match("target_modules", text).unwrap()
    }

    #[test]
    fn look_around_and_back_references_match_as_in_python() {
        let matches = |text: &str| [Q0, UP].map(|name| full_match(text).is_match(name).unwrap());
        assert_eq!(matches(r"(?!.*mlp).*_proj"), [true, false]);
        assert_eq!(matches(r"(?=.*mlp).*"), [false, true]);
        assert_eq!(matches(r".*(?<!up)_proj"), [true, false]);
        assert_eq!(matches(r".*(.)\1.*"), [true, false], "`tt` of self_attn");
        // Alternatives are tried until the whole name matches.
        assert_eq!(matches(r"(?=model)(?:model|model\..*)"), [true, true]);
    }

    #[test]
    fn expressions_that_cost_too_much_are_refused() {
        let refused = |text: &str| Expression::new("target_modules", text).unwrap_err().to_string();
        assert!(refused("q{1000}{1000}").contains("1 MiB"));
        // These would compile to a billion states, or repeat an empty match as often.
        assert!(refused("(?<=q{1000}{1000}{1000}|a)b").contains("at most 8192 characters"));
        assert!(refused("(?:(?:(?=m)){99999}){99999}").contains("at most 8192 characters"));
        let message = refused("(q");
        assert!(message.contains("`(q`") && message.contains("parenthesis"), "{message}");
        assert!(refused("a)|(b").contains("`a)|(b`"));
        let slow = full_match(r"(?:(?=\w).|(?!\d).)+(?<!l)").is_match(&"model".repeat(10));
        let message = slow.unwrap_err().to_string();
        assert!(message.contains("backtracking steps") && message.contains("list of names"));
    }
}
