//! Columns that a recipe names and that rows may lack without an error.

use std::path::Path;

use fleetune_spec::Notice;
use fleetune_spec::recipe::DataSettings;
use serde_json::{Map, Value};

use crate::column_names::written_name;

/// Columns that no row has had so far, each after the key that names it.
pub(crate) struct AbsentColumns<'a>(Vec<(&'static str, &'a str)>);

impl<'a> AbsentColumns<'a> {
    pub(crate) fn of(settings: &'a DataSettings) -> Self {
        let (columns, text) = (&settings.names.columns, settings.text_field.as_str());
        let is_named = text != "text" && !columns.contains_key(text);
        let mapped = columns.values().map(|name| ("dataset_columns", name.as_str()));
        Self(mapped.chain(is_named.then_some(("dataset_text_field", text))).collect())
    }

    pub(crate) fn see(&mut self, row: &Map<String, Value>) {
        self.0.retain(|(_, name)| written_name(row, name).is_none());
    }

    /// Returns a warning for each, for data that begins with the file `first`.
    pub(crate) fn warnings(&self, first: &Path) -> impl Iterator<Item = Notice> {
        self.0.iter().map(move |(key, name)| {
            Notice::warning(format!(
                "`{name}` in `{key}` has no effect on {}: no row that was read has that column",
                first.display()
            ))
        })
    }
}
