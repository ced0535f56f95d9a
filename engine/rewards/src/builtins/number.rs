//! Numbers as people and LaTeX write them: `-1,234.5`, `2e-3`, `3/4`, `2\frac{1}{2}`, `2\pi`, `50%`.

use std::f64::consts::PI;
use std::sync::LazyLock;

use regex::{Captures, Regex};

const DECIMAL: &str = r"(?:(?:[0-9]{1,3}(?:,[0-9]{3})+(?-u:\b)|[0-9]+)(?:\.[0-9]+)?|(?-u:\B)\.[0-9]+)(?:[eE][-+]?[0-9]+)?";

static NUMBER: LazyLock<Regex> = LazyLock::new(|| {
    let term = format!(r"(?:{DECIMAL}(?: ?[*·×]? ?π)?|π)");
    let fraction = format!(
        r"(?:(?<whole>[0-9]+) ?)?\\frac ?(?<upper>\{{-?{term}\}}|[0-9π]) ?(?<lower>\{{-?{term}\}}|[0-9π])(?<pi> ?π)?"
    );
    let quotient = format!(r"(?<dividend>{term})(?: ?/ ?(?<divisor>{term}))?");
    let number = format!(r"(?<sign>[-+])?(?:{fraction}|{quotient})(?<percent> ?%)?");
    Regex::new(&number).expect("the pattern is a constant")
});

/// Spellings and their replacements, in the order in which they apply.
const SPELLINGS: [(&str, &str); 22] = [
    ("\\$", ""),
    ("$", ""),
    ("\\(", ""),
    ("\\)", ""),
    ("\\left", ""),
    ("\\right", ""),
    ("\\!", ""),
    ("\\,", ""),
    ("\\;", " "),
    ("\\ ", " "),
    ("{,}", ","),
    ("\\dfrac", "\\frac"),
    ("\\tfrac", "\\frac"),
    ("\\cdot", "·"),
    ("\\times", "×"),
    ("\\pi", "π"),
    ("\\%", "%"),
    ("^{\\circ}", ""),
    ("^\\circ", ""),
    ("°", ""),
    ("−", "-"),
    ("...", "…"),
];

static PI_WORD: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"([0-9]|(?-u:\b))pi(?-u:\b)").expect("the pattern is a constant"));

/// Returns a text without the markup that does not change its value.
pub(super) fn plain(text: &str) -> String {
    let text = SPELLINGS.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to));
    PI_WORD.replace_all(&text, "${1}π").into_owned()
}

/// Finite number.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Number {
    /// Value in front of a percent sign.
    value: f64,
    is_percent: bool,
    /// Digits of a whole number that `f64` may have rounded.
    long_digits: Option<String>,
}

impl Number {
    /// Reads a [`plain`] text that is one number and nothing else.
    pub(super) fn whole(text: &str) -> Option<Self> {
        let parts = NUMBER.captures(text).filter(|parts| parts[0].len() == text.len())?;
        Self::from_parts(&parts, true)
    }

    /// Reads the last number of a [`plain`] text.
    pub(super) fn last(text: &str) -> Option<Self> {
        let found = NUMBER.find_iter(text).last()?;
        let before = text[..found.start()].chars().next_back();
        // The dash of `10-12` or `COVID-19` is no sign.
        let is_signed = !before.is_some_and(|c| c.is_ascii_alphanumeric() || c == ')');
        Self::from_parts(&NUMBER.captures_at(text, found.start())?, is_signed)
    }

    fn from_parts(parts: &Captures<'_>, is_signed: bool) -> Option<Self> {
        let part = |name, default| parts.name(name).map_or(Some(default), |p| term(p.as_str()));
        let fraction = part("whole", 0.0)? + part("upper", 0.0)? / part("lower", 1.0)?;
        let magnitude =
            fraction * part("pi", 1.0)? + part("dividend", 0.0)? / part("divisor", 1.0)?;
        let is_negative = is_signed && parts.name("sign").is_some_and(|sign| sign.as_str() == "-");
        let digits = parts[0].trim_start_matches(['-', '+', '0']).replace(',', "");
        let is_long = digits.len() > 15 && digits.bytes().all(|byte| byte.is_ascii_digit());
        magnitude.is_finite().then(|| Self {
            value: if is_negative { -magnitude } else { magnitude },
            is_percent: parts.name("percent").is_some(),
            long_digits: is_long.then_some(digits),
        })
    }

    /// Returns whether two numbers differ by at most `tolerance`. `50%` equals both 50 and 0.5.
    pub(super) fn equals(&self, other: &Self, tolerance: f64) -> bool {
        if let (Some(ours), Some(theirs), true) =
            (&self.long_digits, &other.long_digits, tolerance < 1.0)
            && ours != theirs
        {
            return false;
        }
        let is_near = |a: f64, b: f64| (a - b).abs() <= tolerance + 2.0 * f64::EPSILON * b.abs();
        let share = |number: &Self| number.value / if number.is_percent { 100.0 } else { 1.0 };
        is_near(self.value, other.value) || is_near(share(self), share(other))
    }
}

/// Reads a decimal, π or their product, with or without braces.
fn term(text: &str) -> Option<f64> {
    let text = text.replace(['{', '}', ',', ' ', '*', '·', '×'], "");
    match text.strip_suffix('π') {
        Some("") => Some(PI),
        Some("-") => Some(-PI),
        Some(factor) => Some(factor.parse::<f64>().ok()? * PI),
        None => text.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn last(text: &str) -> Option<f64> {
        Number::last(&plain(text)).map(|number| number.value)
    }

    #[test]
    fn reads_the_last_number_in_each_notation() {
        for (text, value) in [
            ("2 and then -$1,234.50.", -1234.5),
            ("1{,}000 or 1\\,000\\,000", 1e6),
            ("1,2345", 2345.0),
            ("pages 10-12", 12.0),
            ("x = −.5", -0.5),
            ("it is...5", 5.0),
            ("2.5e-3", 0.0025),
            ("3 / 4 of the api", 0.75),
            ("$-\\dfrac{1}{8}$", -0.125),
            ("\\frac12", 0.5),
            ("-2\\frac{1}{2}", -2.5),
            ("\\frac{-\\pi}{2}", -PI / 2.0),
            ("\\frac{1}{2}\\pi", PI / 2.0),
            ("2pi", 2.0 * PI),
            ("3 pies", 3.0),
            ("90^\\circ", 90.0),
        ] {
            assert_eq!(last(text), Some(value), "{text}");
        }
        for text in ["", "none", "1/0", "1e999"] {
            assert_eq!(last(text), None, "{text}");
        }
    }

    #[test]
    fn equality_knows_percent_and_long_integers() {
        let equal = |a, b| Number::whole(a).unwrap().equals(&Number::whole(b).unwrap(), 1e-6);
        assert!(equal("50%", "0.5") && equal("50", "50%") && equal("0.333333", "1/3"));
        assert!(!equal("0.5%", "50%") && !equal("1000001", "1000000") && !equal("-1", "1"));
        assert!(equal("12345678901234567890", "12,345,678,901,234,567,890"));
        assert!(!equal("12345678901234567890", "12345678901234567891"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_printed_number_is_read_behind_any_text(
            text in r"([0-9{}.,/%eπé -]|\\frac|\\pi){0,20}",
            value in -1e12..1e12f64,
        ) {
            prop_assert!(last(&text).is_none_or(f64::is_finite));
            prop_assert_eq!(last(&format!("{text} is {value}.")), Some(value));
            prop_assert_eq!(last(&format!("{text} is {value:e}")), Some(value));
        }
    }
}
