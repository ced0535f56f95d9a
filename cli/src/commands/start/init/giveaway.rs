//! Evidence, in the sampled rows, that a column tells the class. A model that reads such a column
//! scores well on held-out rows, and fails on new ones.

use std::collections::BTreeMap;

use fleetune_shared::labels::Label;
use serde_json::Value;

use super::table::{Column, is_code, is_filled, is_nearly_all, text_of};

/// Highest probability that chance leaves a column empty in a whole class.
const CHANCE_MAX: f64 = 0.001;
/// Fewest rows of an average value that can determine a class. Ids and texts have fewer.
const VALUE_ROWS_MIN: usize = 5;
/// Fewest rows that must speak for a finding.
const EVIDENCE_MIN: usize = 8;
/// Fewest letters of a label that is looked for in a text.
const LABEL_CHARS_MIN: usize = 3;

/// Returns how a column gives the class in `label` away, as in "it contains the label".
pub(super) fn evidence(column: &Column, label: &Column) -> Option<String> {
    let rows = labelled_cells(column, label);
    if let Some(class) = class_without(&rows) {
        Some(format!("it is filled only for some classes, and never for `{class}`"))
    } else if determines(&rows) {
        Some("each of its few values goes with one class".into())
    } else {
        contains_label(&rows).then(|| "it contains the label".into())
    }
}

/// Returns whether the rows suggest that a column gives the class away, even if they are too few for [`evidence`].
pub(super) fn is_suspect(column: &Column, label: &Column) -> bool {
    evidence(column, label).is_some() || marks_class(&labelled_cells(column, label))
}

/// Returns whether a value is in all rows of a class, which are several, and in no other row.
fn marks_class(rows: &[(Label, &Value)]) -> bool {
    let mut classes: BTreeMap<&Label, Vec<&Value>> = BTreeMap::new();
    for (class, cell) in rows {
        classes.entry(class).or_default().push(*cell);
    }
    classes.len() > 1
        && classes.values().any(|cells| {
            cells.len() > 1
                && cells.iter().all(|it| *it == cells[0])
                && rows.iter().filter(|(_, it)| *it == cells[0]).count() == cells.len()
        })
}

fn labelled_cells<'a>(column: &'a Column, label: &Column) -> Vec<(Label, &'a Value)> {
    let pairs = label.sample.iter().zip(&column.sample);
    pairs.filter_map(|(class, it)| Some((Label::of_cell(class)?, it))).collect()
}

/// Returns a class that has too many rows for all its cells to be empty by chance.
fn class_without<'a>(rows: &'a [(Label, &Value)]) -> Option<&'a Label> {
    let mut classes: BTreeMap<&Label, (i32, bool)> = BTreeMap::new();
    for (class, cell) in rows {
        let (size, has_cell) = classes.entry(class).or_default();
        *size += 1;
        *has_cell |= is_filled(cell);
    }
    let empty = rows.iter().filter(|(_, cell)| !is_filled(cell)).count() as f64 / rows.len() as f64;
    let tries = classes.len() as f64;
    let is_sure = |size: i32| tries * empty.powi(size) < CHANCE_MAX;
    classes.into_iter().find(|(_, (size, has))| !*has && is_sure(*size)).map(|(class, _)| class)
}

/// Returns whether rows with one value differ in their class a tenth as often as any two rows.
fn determines(rows: &[(Label, &Value)]) -> bool {
    let mut first: BTreeMap<String, &Label> = BTreeMap::new();
    let mut sizes: BTreeMap<&Label, f64> = BTreeMap::new();
    let mut filled = 0_usize;
    let mut changes = 0.0_f64;
    for (class, cell) in rows.iter().filter(|(_, cell)| is_filled(cell)) {
        filled += 1;
        *sizes.entry(class).or_default() += 1.0;
        if *first.entry(text_of(cell).into_owned()).or_insert(class) != class {
            changes += 1.0;
        }
    }
    let alike: f64 = sizes.values().map(|size| (size / filled as f64).powi(2)).sum();
    let by_chance = (filled - first.len()) as f64 * (1.0 - alike);
    filled >= VALUE_ROWS_MIN * first.len()
        && by_chance >= EVIDENCE_MIN as f64
        && 10.0 * changes <= by_chance
}

/// Returns whether nearly all cells have their own label, and few that of another row.
fn contains_label(rows: &[(Label, &Value)]) -> bool {
    let has = |cell: &Value, class: &Label| {
        let class = class.as_str();
        class.chars().count() >= LABEL_CHARS_MIN
            && !is_code(class)
            && text_of(cell).to_lowercase().contains(&class.to_lowercase())
    };
    let filled = Vec::from_iter(rows.iter().filter(|(_, cell)| is_filled(cell)));
    let telling = filled.iter().filter(|(class, cell)| {
        let other = rows.iter().find(|(other, _)| other != class);
        has(cell, class) && other.is_some_and(|(other, _)| !has(cell, other))
    });
    filled.len() >= EVIDENCE_MIN && is_nearly_all(telling.count(), filled.len())
}
