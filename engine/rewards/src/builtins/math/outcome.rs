//! A result as numbers, choices, lists and text, and the equality of two.

use std::sync::LazyLock;

use regex::Regex;

use super::number::Number;
use super::parser;
use super::spelling::{pattern, plain, without_fonts, without_unit};

/// Longest result that is taken apart, in bytes; a longer one is compared as text.
const BYTES_MAX: usize = 2000;
/// Most nested lists.
const DEPTH_MAX: usize = 6;

/// Result of a problem.
#[derive(Debug)]
pub(in crate::builtins) enum Outcome {
    Number(Number),
    /// The number in front of a percent sign.
    Percent(Number),
    /// Letter of a multiple-choice answer, with the value behind it: `(C) 12`.
    Choice(String, Box<Self>),
    /// Value of a variable: `x = 3`.
    Named(String, Box<Self>),
    /// Tuple, interval or matrix, with its brackets.
    Ordered(String, Vec<Self>),
    /// List, set or union, with its separator.
    Unordered(&'static str, Vec<Self>),
    /// Text without markup and white space.
    Formula(String),
}

impl Outcome {
    /// Reads a text that is a result and nothing else.
    pub(in crate::builtins) fn read(text: &str) -> Self {
        static AND: LazyLock<Regex> =
            LazyLock::new(|| pattern(r",? *(?:\\text\{,? *(?:and|or) *\}| (?:and|or) ) *"));
        let text = Vec::from_iter(plain(text).split_whitespace()).join(" ");
        let text = text.trim_end_matches('.');
        // Between conditions, `and` and `or` differ.
        let is_list =
            text.contains(|c: char| c.is_ascii_digit()) && !text.contains(['<', '>', '≤', '≥']);
        match text.len() > BYTES_MAX {
            true => Self::Formula(text.replace(' ', "")),
            false if is_list => Self::of(&AND.replace_all(text, ", "), 0),
            false => Self::of(text, 0),
        }
    }

    /// Reads the last number of prose.
    pub(in crate::builtins) fn last_number(text: &str) -> Option<Self> {
        let text = plain(text);
        let (number, rest) = parser::last(&text)?;
        let is_percent = rest.trim_start_matches(' ').starts_with('%');
        Some(if is_percent { Self::Percent(number) } else { Self::Number(number) })
    }

    pub(in crate::builtins) fn is_number(&self) -> bool {
        match self {
            Self::Number(_) | Self::Percent(_) => true,
            Self::Choice(_, value) | Self::Named(_, value) => value.is_number(),
            Self::Ordered(..) | Self::Unordered(..) | Self::Formula(_) => false,
        }
    }

    fn of(text: &str, depth: usize) -> Self {
        let text = text.trim();
        let bare = without_fonts(text);
        let parts = || (depth < DEPTH_MAX).then(|| Self::of_parts(text, depth + 1))?;
        Self::number(text).or_else(parts).unwrap_or_else(|| {
            match bare == text || depth >= DEPTH_MAX {
                true => Self::formula(text),
                false => Self::of(&bare, depth + 1),
            }
        })
    }

    fn number(text: &str) -> Option<Self> {
        /// Matches thousands with spaces between them.
        static SPACED: LazyLock<Regex> =
            LazyLock::new(|| pattern(r"^-?[1-9][0-9]{0,2}(?: [0-9]{3})+(?:\.[0-9]+)?$"));
        // The first is a pair, as in `(1,234)`, and the second a choice.
        if (text.starts_with('(') && text.contains(',')) || text == "(e)" || text == "e" {
            return None;
        }
        [text, &without_unit(text)].map(without_fonts).iter().find_map(|text| {
            match text.trim_end().strip_suffix('%') {
                Some(share) => parser::whole(share).map(Self::Percent),
                None if SPACED.is_match(text) => Self::number(&text.replace(' ', "")),
                None => parser::whole(text).map(Self::Number),
            }
        })
    }

    fn of_parts(text: &str, depth: usize) -> Option<Self> {
        static NAMED: LazyLock<Regex> =
            LazyLock::new(|| pattern(r"^([A-Za-z]|\\[a-z]+|\([a-z, ]+\)) ?[=∈]([^=]+)$"));
        static CHOICE: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\(([A-J])\)(.+)$"));
        static MATRIX: LazyLock<Regex> =
            LazyLock::new(|| pattern(r"^\\begin\{[pb]matrix\}(.*)\\end\{[pb]matrix\}$"));
        let all = |parts: Vec<&str>| Vec::from_iter(parts.iter().map(|it| Self::of(it, depth)));
        let labelled = |label: &Regex| {
            let (_, [label, value]) = label.captures(text)?.extract();
            Some((label.replace(' ', ""), Box::new(Self::of(value, depth))))
        };
        if let Some((name, value)) = labelled(&NAMED) {
            return Some(Self::Named(name, value));
        }
        let set = text.strip_prefix(r"\{").and_then(|it| split(it.strip_suffix(r"\}")?, ','));
        let several = |separator| split(text, separator).filter(|parts| parts.len() > 1);
        let has_two_signs = |text: &str| text.matches('±').count() == 1;
        let list = set.or_else(|| several(',')).or_else(|| has_two_signs(text).then(|| vec![text]));
        if let Some(parts) = list {
            let signed = parts.into_iter().flat_map(|part| match has_two_signs(part) {
                true => all(vec![&part.replace('±', "+"), &part.replace('±', "-")]),
                false => all(vec![part]),
            });
            return Some(Self::list(signed.collect()));
        }
        if let Some(parts) = several('∪') {
            return Some(Self::Unordered("∪", all(parts)));
        }
        if let Some((letter, value)) = labelled(&CHOICE).filter(|(_, value)| value.is_number()) {
            return Some(Self::Choice(letter, value));
        }
        // In `6 * 3 = 18`, the result is 18.
        if let Some((work, result)) = text.rsplit_once('=')
            && work.split('=').all(|step| Self::number(step.trim()).is_some())
        {
            return Self::number(result.trim());
        }
        if let Some(matrix) = MATRIX.captures(text) {
            let rows = matrix[1].split(r"\\").filter(|row| !row.trim().is_empty());
            let rows = rows.map(|row| Self::Ordered("&".into(), all(row.split('&').collect())));
            return Some(Self::Ordered("matrix".into(), rows.collect()));
        }
        let inner = text.strip_prefix(['(', '['])?.strip_suffix([')', ']'])?;
        let parts = split(inner, ',').filter(|parts| parts.len() > 1)?;
        Some(Self::Ordered([&text[..1], &text[text.len() - 1..]].concat(), all(parts)))
    }

    /// Returns a list. The values of several variables equal no list without their names.
    fn list(items: Vec<Self>) -> Self {
        let mut names = items.iter().filter_map(|item| match item {
            Self::Named(name, _) => Some(name),
            _ => None,
        });
        let is_system = names.next().is_some_and(|first| names.any(|name| name != first));
        Self::Unordered(if is_system { "=" } else { "," }, items)
    }

    fn formula(text: &str) -> Self {
        /// Matches brackets around one character, and a sign that says nothing.
        static NEEDLESS: LazyLock<Regex> =
            LazyLock::new(|| pattern(r"^\(([A-Za-z])\)$|\{([^\\{}])\}([^0-9{]|$)|^\+(∞)$"));
        Self::Formula(NEEDLESS.replace_all(&text.replace([' ', '°'], ""), "$1$2$3$4").into_owned())
    }

    /// Returns whether both are the same result, with numbers that differ by at most `tolerance`.
    pub(in crate::builtins) fn equals(&self, other: &Self, tolerance: f64) -> bool {
        let same = |a: &Self, b: &Self| a.equals(b, tolerance);
        match (self, other) {
            (Self::Number(a), Self::Number(b)) | (Self::Percent(a), Self::Percent(b)) => {
                a.equals(*b, tolerance)
            }
            (Self::Percent(a), Self::Number(b)) | (Self::Number(b), Self::Percent(a)) => {
                a.equals(*b, tolerance) || (*a / Number::whole(100)).equals(*b, tolerance)
            }
            (Self::Formula(a) | Self::Choice(a, _), Self::Formula(b))
            | (Self::Formula(a), Self::Choice(b, _)) => a == b,
            (Self::Named(x, a), Self::Named(y, b)) | (Self::Choice(x, a), Self::Choice(y, b)) => {
                x == y && same(a, b)
            }
            (Self::Named(_, a) | Self::Choice(_, a), b) => same(a, b),
            (a, Self::Named(_, b) | Self::Choice(_, b)) => same(a, b),
            (Self::Ordered(x, a), Self::Ordered(y, b)) => {
                x == y && a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
            }
            (Self::Unordered(x, a), Self::Unordered(y, b)) if x == y && a.len() == b.len() => {
                let mut left = Vec::from_iter(b);
                a.iter().all(|a| {
                    left.iter().position(|b| same(a, b)).map(|at| left.remove(at)).is_some()
                })
            }
            _ => false,
        }
    }
}

/// Splits a text outside its brackets; `None` if they do not close.
fn split(text: &str, separator: char) -> Option<Vec<&str>> {
    let (mut depth, mut start, mut parts) = (0_usize, 0, Vec::new());
    for (at, letter) in text.char_indices() {
        match letter {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth = depth.checked_sub(1)?,
            _ if letter == separator && depth == 0 => {
                parts.push(&text[start..at]);
                start = at + separator.len_utf8();
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    (depth == 0).then_some(parts)
}
