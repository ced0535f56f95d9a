//! Translation of a file's numbered classes to those of a training, by the names that the file stores.
//!
//! Runs that a release up to 0.8.0 began keep the codes of their training rows, and get a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use fleetune_spec::Notice;
use fleetune_spec::abridge::abridged;
use fleetune_spec::labels::Label;
use fleetune_spec::recipe::{DataSettings, RowLayout};
use serde_json::{Map, Value};

use crate::Result;
use crate::rows::features::{ClassNames, stored_class_names};
use crate::stored::RowRules;

/// Most characters of a list of names in a message.
const NAMES_CHARS_MAX: usize = 80;

/// Returns whether a layout makes the answer of a column. Only then can that be a numbered class.
pub(crate) fn names_answer(layout: &RowLayout) -> bool {
    layout.completion_template.as_ref().is_some_and(|source| !source.is_empty())
        || layout.id2label.as_ref().is_some_and(|names| !names.is_empty())
        || RowLayout::ANSWERS.iter().any(|name| layout.dataset_columns.contains_key(*name))
}

/// Returns the layout of a recipe with what it inherits.
pub(crate) fn layout_of(settings: &DataSettings) -> RowLayout {
    settings.inherited.as_deref().cloned().unwrap_or_else(|| settings.prompting().layout)
}

/// Returns the layout to whose codes a training translates the files of `sets`, and which its result
/// keeps; `None` for a generation, and if `rules` translate no training rows.
pub(crate) fn common_layout(
    settings: &DataSettings,
    sets: &[Vec<PathBuf>],
    rules: RowRules,
) -> Result<Option<RowLayout>> {
    if settings.generates || !rules.settings().mends_rows {
        return Ok(None);
    }
    let (mut layout, mut seen) = (layout_of(settings), BTreeSet::new());
    if names_answer(&layout) {
        for path in sets.iter().flatten() {
            for (column, names) in stored_class_names(path)? {
                let is_first = seen.insert(column.clone());
                add_classes(&mut layout, column, names, is_first);
            }
        }
    }
    Ok(Some(layout))
}

/// Adds the `names` that a file stores for a column to a layout. Known classes keep their codes, and new ones
/// follow them. The first file with that column decides the codes if the layout knows none of its classes.
fn add_classes(layout: &mut RowLayout, column: String, names: Vec<String>, is_first: bool) {
    let has_id2label = layout.id2label.as_ref().is_some_and(|it| !it.is_empty());
    if let Some(known) = layout.class_names.as_mut().and_then(|all| all.get_mut(&column)) {
        let new = new_names(&names, known);
        if new.len() < names.len() {
            known.extend(new);
        } else if is_first && !has_id2label {
            *known = names;
        }
    } else if by_taught_names(&names, layout).is_none() {
        if is_first {
            layout.class_names.get_or_insert_default().insert(column, names);
        }
    } else if let Some(taught) = layout.classes.as_mut().filter(|_| !has_id2label) {
        let new = new_names(&names, taught);
        taught.extend(new);
    }
}

/// Returns those `names` that are not `known`.
fn new_names(names: &[String], known: &[String]) -> Vec<String> {
    let known = BTreeSet::from_iter(known.iter().map(|name| Label::of(name)));
    names.iter().filter(|name| !known.contains(&Label::of(name))).cloned().collect()
}

/// Returns the layout that a training on `sets` gives its result if it translates no file: the first
/// one that stores names decides what the codes mean.
pub(crate) fn trained_layout(settings: &DataSettings, sets: &[Vec<PathBuf>]) -> Result<RowLayout> {
    let mut layout = layout_of(settings);
    if !names_answer(&layout) {
        return Ok(layout);
    }
    for path in sets.iter().flatten() {
        let stored = stored_class_names(path)?;
        if !stored.is_empty() {
            layout.class_names = Some(stored);
            break;
        }
    }
    Ok(layout)
}

/// Changes that give the rows of one file the codes of a training.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recoding {
    /// For each column, the cells that replace its codes 0, 1, 2 and so on.
    cells: BTreeMap<String, Vec<Value>>,
    /// Columns that have no name in common with those of the training, and their names.
    unrelated: ClassNames,
}

impl Recoding {
    /// Compares the names that a file stores with those of a layout.
    pub(crate) fn of_file(path: &Path, layout: &RowLayout) -> Result<Self> {
        if !names_answer(layout) {
            return Ok(Self::default());
        }
        Ok(Self::of(&stored_class_names(path)?, layout))
    }

    /// Compares stored names with those that the training's files stored for the same column. If
    /// these had none, it compares them with `id2label`, or else with the classes that were taught.
    pub(crate) fn of(stored: &ClassNames, layout: &RowLayout) -> Self {
        let mut recoding = Self::default();
        for (column, names) in stored {
            let cells = match layout.class_names.as_ref().and_then(|all| all.get(column)) {
                Some(trained) => {
                    let codes = trained.iter().zip(0_u64..);
                    let codes = codes.map(|(name, code)| (Label::of(name), Value::from(code)));
                    let codes = BTreeMap::from_iter(codes);
                    if trained.starts_with(names) {
                        continue;
                    }
                    if shared(names, &codes) == 0 {
                        recoding.unrelated.insert(column.clone(), names.clone());
                        continue;
                    }
                    Some(translated(names, &codes))
                }
                None => by_taught_names(names, layout),
            };
            recoding.cells.extend(cells.map(|cells| (column.clone(), cells)));
        }
        recoding
    }

    /// Returns whether it changes any cell.
    pub(crate) fn changes_rows(&self) -> bool {
        !self.cells.is_empty()
    }

    /// Translates the codes of a row. Those without a name, such as -1, stay.
    pub(crate) fn apply(&self, row: &mut Map<String, Value>) {
        for (column, cells) in &self.cells {
            let codes = match row.get_mut(column) {
                Some(Value::Array(codes)) => codes.as_mut_slice(),
                Some(code) => std::slice::from_mut(code),
                None => continue,
            };
            for code in codes {
                if let Some(cell) = code.as_u64().and_then(|it| cells.get(it as usize)) {
                    *code = cell.clone();
                }
            }
        }
    }

    /// Returns what a user must know of a file whose rows are translated.
    pub(crate) fn notices(&self, path: &Path) -> Vec<Notice> {
        let path = path.display();
        let translated = self.cells.keys().map(|column| {
            Notice::note(format!(
                "{path}: column `{column}` is read by the file's own names of classes (ClassLabel), \
                 which the training numbered differently"
            ))
        });
        let unrelated = self.unrelated.iter().map(|(column, names)| {
            Notice::warning(format!(
                "{path}: column `{column}` has other names of classes (ClassLabel) than in training: \
                 {}; check that its numbers mean the same",
                abridged(&names.join(", "), NAMES_CHARS_MAX)
            ))
        });
        translated.chain(unrelated).collect()
    }

    /// Returns what a user must know of a file whose rows are not translated.
    pub(crate) fn warnings(&self, path: &Path) -> Vec<Notice> {
        let warning = |column: &String| {
            Notice::warning(format!(
                "{}: the names of classes (ClassLabel) in column `{column}` differ from `id2label` or \
                 from those of earlier files, and its numbers are read as they are; if they mean \
                 other classes, store the names in that column",
                path.display()
            ))
        };
        self.cells.keys().chain(self.unrelated.keys()).map(warning).collect()
    }
}

/// Returns the cells for a column whose names are mostly those that a layout teaches; `None` if it
/// has other names, or needs no change.
fn by_taught_names(names: &[String], layout: &RowLayout) -> Option<Vec<Value>> {
    let cell = |name: &String, cell: &String| (Label::of(name), Value::from(cell.as_str()));
    let (taught, is_needed) = match layout.id2label.as_ref().filter(|it| !it.is_empty()) {
        Some(id2label) => {
            let codes = BTreeMap::from_iter(id2label.iter().map(|(code, name)| cell(name, code)));
            let is_moved = |(own, name): (usize, &String)| {
                let code = codes.get(&Label::of(name)).and_then(Label::of_cell);
                code.is_some_and(|code| code != Label::of(&own.to_string()))
            };
            let has_moved = names.iter().enumerate().any(is_moved);
            (codes, has_moved)
        }
        None => {
            // Names such as 1 to 5 could be taken for the codes that were taught.
            let has_words = names.iter().any(|name| name.parse::<f64>().is_err());
            let classes = layout.classes.iter().flatten().map(|name| cell(name, name));
            (BTreeMap::from_iter(classes), has_words)
        }
    };
    let common = shared(names, &taught);
    let is_related = common > 0 && 2 * common >= names.len().min(taught.len());
    (is_needed && is_related).then(|| translated(names, &taught))
}

fn shared(names: &[String], known: &BTreeMap<Label, Value>) -> usize {
    names.iter().filter(|name| known.contains_key(&Label::of(name))).count()
}

/// Returns the cell for each name. One that is not `known` becomes a text that no code equals.
fn translated(names: &[String], known: &BTreeMap<Label, Value>) -> Vec<Value> {
    let cell = |(code, name): (usize, &String)| {
        let unknown = || Value::from(format!("{name} (class {code})"));
        known.get(&Label::of(name)).cloned().unwrap_or_else(unknown)
    };
    names.iter().enumerate().map(cell).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn codes_follow_their_names() {
        let trained =
            json!({"class_names": {"y": ["ok", "bad"]}, "id2label": {"0": "bad", "1": "ok"}});
        let named = json!({"id2label": {"0": "ok", "1": "bad"}});
        let numbers = json!({"classes": ["0", "1", "2"]});
        for (layout, names, expected) in [
            (&trained, ["ok", "bad"], json!([0, 1, -1])),
            (&trained, ["bad", "ok"], json!([1, 0, -1])),
            (&trained, ["new", "ok"], json!(["new (class 0)", 0, -1])),
            (&trained, ["a", "b"], json!([0, 1, -1])),
            (&named, ["bad", "ok"], json!(["1", "0", -1])),
            (&named, ["ok", "not ok"], json!([0, 1, -1])),
            (&json!({"classes": ["bad", "ok"]}), ["ok", "bad"], json!(["ok", "bad", -1])),
            (&numbers, ["1", "2"], json!([0, 1, -1])),
        ] {
            let layout: RowLayout = serde_json::from_value(layout.clone()).unwrap();
            let stored = ClassNames::from([("y".to_owned(), names.map(String::from).to_vec())]);
            let recoding = Recoding::of(&stored, &layout);
            let mut row = Map::from_iter([("y".to_owned(), json!([0, 1, -1]))]);
            recoding.apply(&mut row);
            assert_eq!(row["y"], expected, "{names:?}");
            assert_eq!(!recoding.unrelated.is_empty(), names == ["a", "b"]);
        }
    }
}
