//! Names of the `ClassLabel` columns that a file of Hugging Face's `datasets` stores beside its rows.

use std::collections::BTreeMap;
use std::io::{BufReader, Read};
use std::path::Path;

use fleetune_spec::Notice;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{NAMES_KEY, ROW_BYTES_MAX, arrow, parquet, peek};
use crate::Result;
use crate::file::{self, refusal};

/// Key of the features in the metadata of Parquet and Arrow files.
const METADATA_KEY: &str = "huggingface";

/// Names of the classes 0, 1, 2 and so on, for each column that has them.
pub type ClassNames = BTreeMap<String, Vec<String>>;

/// Returns the names that a file itself stores. Metadata that is not JSON names none, and the reader
/// of the rows gives [`metadata_warning`].
pub(crate) fn stored_class_names(path: &Path) -> Result<ClassNames> {
    Ok(read(path)?.unwrap_or_default())
}

/// Returns a warning if the metadata of a file is not JSON.
pub(super) fn metadata_warning(path: &Path) -> Result<Option<Notice>> {
    Ok(read(path)?.err().map(|why| {
        Notice::warning(format!(
            "{}: its `{METADATA_KEY}` metadata is not JSON ({why}), so no names of classes \
             (ClassLabel) are read from it; if it has any, save it again with `datasets`",
            path.display()
        ))
    }))
}

/// Reads the stored names. The inner error is that of the metadata, which the rows do not need.
fn read(path: &Path) -> Result<serde_json::Result<ClassNames>> {
    let (file, bytes) = file::open(path)?;
    let mut file = BufReader::new(file);
    let invalid = |why: serde_json::Error| refusal(path, format!("its stored features: {why}"));
    let start = start_of_names();
    let head = peek(&mut file, path)?.to_vec();
    if head.starts_with(start.as_bytes()) {
        let names = head[start.len()..].chain(file.into_inner()).take(ROW_BYTES_MAX);
        let mut names = serde_json::Deserializer::from_reader(BufReader::new(names));
        return ClassNames::deserialize(&mut names).map(Ok).map_err(invalid);
    }
    let metadata = if head.starts_with(b"PAR1") {
        parquet::metadata(path, file.into_inner(), METADATA_KEY)?
    } else if arrow::begins(&head) {
        arrow::metadata(path, file, bytes, METADATA_KEY)?
    } else {
        None
    };
    let Some(metadata) = metadata else { return Ok(Ok(ClassNames::new())) };
    let metadata = serde_json::from_str::<Value>(&metadata);
    Ok(metadata.map(|it| names_of_features(&it["info"]["features"])))
}

/// Adds names to the first line of a copy, which [`super::FileRow::into_json_line`] wrote.
pub(crate) fn with_class_names(line: String, names: &ClassNames) -> String {
    if names.is_empty() {
        return line;
    }
    format!("{}{},{}", start_of_names(), json!(names), &line[1..])
}

fn start_of_names() -> String {
    format!("{{\"{NAMES_KEY}\":")
}

/// Returns the names in an object of features, also those of lists of labels.
pub(crate) fn names_of_features(features: &Value) -> ClassNames {
    let named = |(column, feature): (&String, &Value)| {
        let names = [feature, &feature["feature"], &feature[0]].into_iter().find_map(names_of)?;
        Some((column.clone(), names))
    };
    features.as_object().into_iter().flatten().filter_map(named).collect()
}

/// Reads the `names` of a feature: a list, or in a card a map from numbers.
pub(crate) fn names_of(feature: &Value) -> Option<Vec<String>> {
    let text = |name: &Value| name.as_str().map_or_else(|| name.to_string(), str::to_owned);
    match &feature["names"] {
        Value::Array(names) => Some(names.iter().map(text).collect()),
        Value::Object(names) => {
            (0..names.len()).map(|i| names.get(&i.to_string()).map(text)).collect()
        }
        _ => None,
    }
}
