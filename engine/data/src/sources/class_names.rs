//! Names of the `ClassLabel` columns of Hugging Face's `datasets`, whose cells are numbers.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::card;
use super::folder::{DataFolder, text};
use crate::BasicError;
use crate::rows::parquet_metadata;

/// Names of the classes 0, 1, 2 and so on, for each column that has them.
pub type ClassNames = BTreeMap<String, Vec<String>>;

/// Returns the names of classes for the data set's file `name`: from Parquet's metadata, from the
/// `dataset_info.json` beside it, or from the card's configuration `config`.
///
/// # Errors
/// If one of these cannot be read. `title` names the data set.
pub fn class_names<F: DataFolder>(
    folder: &mut F,
    name: &str,
    config: Option<&str>,
    title: &str,
) -> Result<ClassNames, F::Error> {
    let info = Path::new(name).with_file_name("dataset_info.json");
    let sources = [
        (parquet_metadata(&folder.path(name)?, "huggingface")?, "/info/features"),
        (text(folder, &info.to_string_lossy())?, "/features"),
    ];
    for (json, pointer) in sources {
        let Some(json) = json else { continue };
        let invalid = |why| BasicError::input(format!("{title}: the features of {name}: {why}"));
        let info: Value = serde_json::from_str(&json).map_err(invalid)?;
        let features = info.pointer(pointer).and_then(Value::as_object).into_iter().flatten();
        let found: ClassNames = features.filter_map(|(column, it)| named(column, it)).collect();
        if !found.is_empty() {
            return Ok(found);
        }
    }
    let features = card::features(folder, title, config)?;
    let of_card = |it: &Value| named(it["name"].as_str()?, &it["dtype"]["class_label"]);
    Ok(features.as_array().into_iter().flatten().filter_map(of_card).collect())
}

/// Reads the `names` of a feature: a list, or in a card a map from numbers.
fn named(column: &str, feature: &Value) -> Option<(String, Vec<String>)> {
    let text = |name: &Value| name.as_str().map_or_else(|| name.to_string(), str::to_owned);
    let names = match &feature["names"] {
        Value::Array(names) => names.iter().map(text).collect(),
        Value::Object(names) => {
            (0..names.len()).map(|i| names.get(&i.to_string()).map(text)).collect::<Option<_>>()?
        }
        _ => return None,
    };
    Some((column.to_owned(), names))
}
