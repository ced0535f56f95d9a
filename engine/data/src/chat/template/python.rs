//! Functions that transformers adds to Jinja: `tojson` and `strftime_now`; and a test in which minijinja differs.

use jiff::Timestamp;
use jiff::fmt::strtime;
use minijinja::value::{Kwargs, Value};
use minijinja::{Error, ErrorKind, State};

use super::floats::Floats;
use super::limits;

/// 26 July 2024, the default of Llama 3's templates for systems without `strftime_now`.
const NOW: Timestamp = Timestamp::constant(1_721_952_000, 0);

/// Implements `strftime_now` with a fixed date, because a run must not depend on the day it starts.
pub(super) fn strftime_now(format: &str) -> Result<String, Error> {
    strtime::format(format, NOW).map_err(|e| Error::new(ErrorKind::InvalidOperation, e.to_string()))
}

/// Implements the test `iterable`. minijinja's own is true for `none`, which templates such as Nemotron's rule out with it.
pub(super) fn is_iterable(value: &Value) -> bool {
    !value.is_none() && value.try_iter().is_ok()
}

/// Implements the `tojson` filter: JSON as Python's `json.dumps(…, ensure_ascii=False)` writes it, with a space after commas and
/// colons and nothing escaped for HTML.
pub(super) fn tojson(
    state: &State<'_, '_>,
    value: Value,
    options: &Kwargs,
    floats: Floats,
) -> Result<String, Error> {
    let value = limits::bounded(state, value)?;
    let indent: Option<usize> = options.get("indent")?;
    let sort_keys: Option<bool> = options.get("sort_keys")?;
    let separators: Option<Value> = options.get("separators")?;
    let separator =
        |at| Some(separators.as_ref()?.get_item_by_index(at).ok()?.as_str()?.to_owned());
    let separators = separator(0).zip(separator(1));
    // Accepted because templates pass it. The output is always that of `false`, the default of
    // transformers.
    let _: Option<bool> = options.get("ensure_ascii")?;
    options.assert_all_used()?;
    let json = serde_json::to_value(&value)
        .map_err(|e| Error::new(ErrorKind::BadSerialization, e.to_string()))?;
    if separators.as_ref().is_some_and(|(item, key)| item.len().max(key.len()) > 8) {
        return Err(Error::new(ErrorKind::InvalidOperation, "a separator has more than 8 bytes"));
    }
    let (indent, sort_keys) = (indent.map(|n| n.min(64)), sort_keys.unwrap_or(false));
    let style = Style { indent, sort_keys, separators, floats };
    let mut out = String::new();
    style.write(&json, 0, &mut out);
    Ok(out)
}

/// Returns a value as [`tojson`] writes it without options.
pub(super) fn json(value: &serde_json::Value, floats: Floats) -> String {
    let mut out = String::new();
    Style { indent: None, sort_keys: false, separators: None, floats }.write(value, 0, &mut out);
    out
}

/// Returns a nested answer as the text that Python's `json.dumps(…, ensure_ascii=False)` writes. One
/// with a cell that could not be read stays as it is, so that its row is refused.
pub(crate) fn json_answer(value: serde_json::Value) -> serde_json::Value {
    match crate::values::unsupported_in(&value) {
        Some(_) => value,
        None => json(&value, Floats::Python).into(),
    }
}

/// Returns a text as a JSON string, with quotation marks.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

struct Style {
    indent: Option<usize>,
    sort_keys: bool,
    /// Texts after an item and after a key, in place of the usual ones.
    separators: Option<(String, String)>,
    floats: Floats,
}

impl Style {
    fn write(&self, value: &serde_json::Value, depth: usize, out: &mut String) {
        match value {
            serde_json::Value::Array(items) => {
                let items = items.iter().map(|item| (None, item));
                self.list(['[', ']'], items, depth, out);
            }
            serde_json::Value::Object(object) => {
                let mut items: Vec<_> = object.iter().map(|(k, v)| (Some(k.as_str()), v)).collect();
                if self.sort_keys {
                    items.sort_by_key(|(key, _)| *key);
                }
                self.list(['{', '}'], items.into_iter(), depth, out);
            }
            other => out.push_str(&self.floats.json(other)),
        }
    }

    fn list<'v>(
        &self,
        [open, close]: [char; 2],
        items: impl ExactSizeIterator<Item = (Option<&'v str>, &'v serde_json::Value)>,
        depth: usize,
        out: &mut String,
    ) {
        let empty = items.len() == 0;
        let (comma, colon) = match &self.separators {
            Some((comma, colon)) => (comma.as_str(), colon.as_str()),
            None => (if self.indent.is_some() { "," } else { ", " }, ": "),
        };
        out.push(open);
        for (i, (key, value)) in items.enumerate() {
            if i > 0 {
                out.push_str(comma);
            }
            self.new_line(depth + 1, out);
            if let Some(key) = key {
                out.push_str(&quoted(key));
                out.push_str(colon);
            }
            self.write(value, depth + 1, out);
        }
        if !empty {
            self.new_line(depth, out);
        }
        out.push(close);
    }

    fn new_line(&self, depth: usize, out: &mut String) {
        if let Some(indent) = self.indent {
            out.push('\n');
            out.extend(std::iter::repeat_n(' ', indent * depth));
        }
    }
}
