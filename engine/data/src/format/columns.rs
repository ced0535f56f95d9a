//! Access to the columns of a row. Errors name columns that are missing or of the wrong type; columns that are never read
//! are known afterwards.

use std::cell::RefCell;

use fleetune_spec::recipe::DataNames;
use serde_json::{Map, Value};

use crate::literal::parse_literal;
use crate::values::abbreviate;

/// Advice for the JSON that pandas writes by default.
const BY_COLUMNS: &str = "; pandas wrote it by columns, use `to_json(orient=\"records\")`";

/// Columns of a row, or keys of an object inside one, with a record of those that were read.
#[derive(Debug)]
pub(crate) struct Columns<'a> {
    values: &'a Map<String, Value>,
    read: RefCell<Vec<&'a str>>,
    /// Names that the file has for the columns.
    written: Option<&'a DataNames>,
    /// Columns of the file that a template has made into `instruction`.
    templated: Option<Vec<&'a String>>,
}

impl<'a> Columns<'a> {
    pub(crate) fn new(values: &'a Map<String, Value>) -> Self {
        Self { values, read: RefCell::default(), written: None, templated: None }
    }

    /// Takes a row whose columns were renamed by `names`. Errors have the names of the file.
    pub(crate) fn renamed(values: &'a Map<String, Value>, names: &'a DataNames) -> Self {
        Self { written: Some(names), ..Self::new(values) }
    }

    /// Makes errors list these columns in place of the prompt that a template has made of them.
    pub(crate) fn with_templated(self, templated: Option<Vec<&'a String>>) -> Self {
        Self { templated, ..self }
    }

    fn written<'n>(&'n self, name: &'n str) -> &'n str {
        self.written.and_then(|names| names.columns.get(name)).map_or(name, String::as_str)
    }

    /// Returns a column's value without counting it as read.
    pub(crate) fn peek(&self, name: &str) -> Option<&'a Value> {
        self.values.get(name).filter(|value| !value.is_null())
    }

    /// Returns whether there is such a column, even if it is null.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub(crate) fn was_read(&self, name: &str) -> bool {
        self.read.borrow().contains(&name)
    }

    /// Counts a column as not read after all, because its value is not used.
    pub(crate) fn mark_unread(&self, name: &str) {
        self.read.borrow_mut().retain(|read| *read != name);
    }

    /// Returns the columns with a value that were not read.
    pub(crate) fn unread(&self) -> impl Iterator<Item = &'a str> {
        let read = self.read.borrow();
        let unread = self.values.iter().filter(|(name, value)| {
            let empty = match value {
                Value::Null => true,
                Value::String(text) => text.is_empty(),
                Value::Array(items) => items.is_empty(),
                Value::Object(object) => object.is_empty(),
                _ => false,
            };
            !empty && !read.contains(&name.as_str())
        });
        unread.map(|(name, _)| name.as_str()).collect::<Vec<_>>().into_iter()
    }
}

/// Formats the names of all columns for an error message.
pub(crate) fn names(columns: &Columns<'_>) -> String {
    let mut names = Vec::new();
    for name in columns.values.keys() {
        match columns.templated.as_ref().filter(|_| name == "instruction") {
            Some(read) => names.extend(
                read.iter().map(|it| it.as_str()).filter(|it| it == name || !columns.has(it)),
            ),
            None => names.push(columns.written(name)),
        }
    }
    if names.is_empty() { "none".into() } else { format!("`{}`", names.join("`, `")) }
}

/// Returns a required column.
pub(crate) fn required<'a>(columns: &Columns<'a>, name: &str) -> Result<&'a Value, String> {
    optional(columns, name).ok_or_else(|| match columns.values.get(name) {
        Some(_) => format!(
            "column `{}` is null; give it a value, or leave the row out",
            columns.written(name)
        ),
        None => format!("column `{name}` is missing; found {}", names(columns)),
    })
}

/// Returns a column, or `None` if it is missing or null.
pub(crate) fn optional<'a>(columns: &Columns<'a>, name: &str) -> Option<&'a Value> {
    let (name, value) = columns.values.get_key_value(name)?;
    let mut read = columns.read.borrow_mut();
    if !read.contains(&name.as_str()) {
        read.push(name);
    }
    Some(value).filter(|value| !value.is_null())
}

/// Returns a required text column.
pub(crate) fn text<'a>(columns: &Columns<'a>, name: &str) -> Result<&'a str, String> {
    let value = required(columns, name)?;
    value.as_str().ok_or_else(|| {
        let advice = match value {
            Value::Number(_) | Value::Bool(_) => {
                "; store the column as text, or name labels in `id2label`"
            }
            Value::Object(rows) if rows.contains_key("0") => BY_COLUMNS,
            _ => "",
        };
        let name = columns.written(name);
        format!("column `{name}` is {}, expected text{advice}", abbreviate(value))
    })
}

/// Returns a text column, or `None` if it is missing, null or empty.
pub(crate) fn text_if_any<'a>(
    columns: &Columns<'a>,
    name: &str,
) -> Result<Option<&'a str>, String> {
    let found = optional(columns, name).map(|_| text(columns, name)).transpose()?;
    Ok(found.filter(|text| !text.is_empty()))
}

/// Returns a required list column.
pub(crate) fn list<'a>(columns: &Columns<'a>, name: &str) -> Result<&'a [Value], String> {
    let value = required(columns, name)?;
    let items = value.as_array().map(Vec::as_slice);
    items.ok_or_else(|| {
        let cause = match value {
            Value::String(text) if text.trim_start().starts_with('[') => {
                parse_literal(text).err().map(|why| format!("; {why}")).unwrap_or_default()
            }
            Value::Object(rows) if rows.contains_key("0") => BY_COLUMNS.into(),
            _ => String::new(),
        };
        let name = columns.written(name);
        format!("column `{name}` is {}, expected a list or its JSON text{cause}", abbreviate(value))
    })
}
