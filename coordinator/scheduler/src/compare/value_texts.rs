//! Values of recipe keys as text.

use std::collections::BTreeSet;

use fleetune_shared::safe_text::sanitize_line;
use serde_json::Value;

/// Text of a cell without a value.
pub const MISSING: &str = "–";

/// Formats a recipe's value. A number has at most four significant digits.
#[must_use]
pub fn value_text(value: &Value) -> String {
    match value {
        Value::Null => MISSING.to_owned(),
        Value::String(text) => sanitize_line(text),
        Value::Number(number) if number.is_f64() => {
            let number = number.as_f64().unwrap_or_default();
            let rounded: f64 = format!("{number:.3e}").parse().unwrap_or(number);
            let is_tiny = rounded != 0.0 && rounded.abs() < 0.001;
            if is_tiny { format!("{rounded:e}") } else { rounded.to_string() }
        }
        other => sanitize_line(&other.to_string()),
    }
}

/// Writes all numbers between -1 and 1 with an exponent if one has it, so that `1e-3` stands beside `1e-4`.
#[must_use]
pub fn in_one_notation(texts: Vec<String>) -> Vec<String> {
    let fraction =
        |text: &String| text.parse::<f64>().ok().filter(|it| *it != 0.0 && it.abs() < 1.0);
    let written =
        |text: &String| fraction(text).map_or_else(|| text.clone(), |it| format!("{it:e}"));
    if !texts.iter().any(|text| text.contains('e') && fraction(text).is_some()) {
        return texts;
    }
    let even = Vec::from_iter(texts.iter().map(written));
    if count_different(&even) == count_different(&texts) { even } else { texts }
}

/// Counts the texts, and equal ones once.
#[must_use]
pub fn count_different(texts: &[String]) -> usize {
    BTreeSet::from_iter(texts).len()
}
