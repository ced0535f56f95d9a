//! Floats as Python writes them: `1e-07` and `1e+16`. Rust's `Debug` has the same digits, and an exponent for the same
//! numbers, so only the exponent is rewritten.

use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error, State, escape_formatter, filters};

use super::{limits, tags};

/// Spelling of very small and very large floats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Floats {
    Python,
    /// That of serde_json and minijinja.
    Rust,
}

impl Floats {
    /// Returns a value that is no list or object as JSON.
    pub(super) fn json(self, value: &serde_json::Value) -> String {
        match value.as_f64().filter(|_| value.is_f64() && self == Self::Python) {
            Some(float) => with_python_exponents(&format!("{float:?}")),
            None => value.to_string(),
        }
    }

    /// Applies the spelling to `{{ … }}` and to the filter `string`.
    pub(super) fn install(self, env: &mut Environment<'static>) {
        env.set_formatter(move |out, state, value| {
            let value = self.printed(state, value)?;
            escape_formatter(out, state, &value)
        });
        env.add_filter("string", move |state: &State<'_, '_>, value: &Value| {
            filters::string(state, &self.printed(state, value)?)
        });
    }

    /// Returns the text of a value that may hold floats, and other values as they are.
    fn printed(self, state: &State<'_, '_>, value: &Value) -> Result<Value, Error> {
        let text = match (self, value.kind()) {
            (Self::Python, ValueKind::Number) => format!("{value:?}"),
            (Self::Python, ValueKind::Seq | ValueKind::Map) => {
                filters::string(state, &limits::bounded(state, value.clone())?)?.to_string()
            }
            _ => return Ok(value.clone()),
        };
        Ok(with_python_exponents(&text).into())
    }
}

/// Gives each exponent outside quotation marks a sign and at least two digits.
fn with_python_exponents(text: &str) -> String {
    let is_digit = |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_digit);
    let (mut out, mut copied) = (String::with_capacity(text.len()), 0);
    for (at, _) in tags::code(text).filter(|(at, c)| *c == 'e' && *at > 0 && is_digit(at - 1)) {
        let (end, added) = match text[at..].starts_with("e-") {
            true => (at + 2, if is_digit(at + 3) { "" } else { "0" }),
            false => (at + 1, "+"),
        };
        out.extend([&text[copied..end], added]);
        copied = end;
    }
    out + &text[copied..]
}
