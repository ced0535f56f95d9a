//! Folders that `save_to_disk` of `datasets` wrote.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::folder::{DataFolder, text};
use super::splits::Splits;
use crate::BasicError;

#[derive(Deserialize)]
struct Dictionary {
    splits: Vec<String>,
}

#[derive(Deserialize)]
struct State {
    #[serde(rename = "_data_files")]
    files: Vec<StateFile>,
}

#[derive(Deserialize)]
struct StateFile {
    filename: String,
}

/// Returns the splits of a saved `Dataset` or `DatasetDict`; `None` for any other folder. Arrow
/// files that the state does not list are caches of `map`.
pub(super) fn splits<F: DataFolder>(
    folder: &mut F,
    title: &str,
) -> Result<Option<Splits>, F::Error> {
    if !folder.names().iter().any(|name| name.ends_with(".arrow")) {
        return Ok(None);
    }
    let Some(Dictionary { splits }) = read(folder, "dataset_dict.json", title)? else {
        return Ok(files(folder, "", title)?.map(Splits::whole));
    };
    let mut all = Vec::new();
    for split in splits {
        let missing = || BasicError::input(format!("{title}: {split}/state.json is missing"));
        let names = files(folder, &format!("{split}/"), title)?.ok_or_else(missing)?;
        all.push((split, names));
    }
    Ok(Some(Splits::declared(all)))
}

fn files<F: DataFolder>(
    folder: &mut F,
    prefix: &str,
    title: &str,
) -> Result<Option<Vec<String>>, F::Error> {
    let Some(State { files }) = read(folder, &format!("{prefix}state.json"), title)? else {
        return Ok(None);
    };
    let names: Vec<String> = files.iter().map(|it| format!("{prefix}{}", it.filename)).collect();
    match names.iter().find(|name| folder.names().binary_search(name).is_err()) {
        Some(name) => Err(BasicError::input(format!("{title}: {name} is missing")).into()),
        None => Ok(Some(names)),
    }
}

fn read<T: DeserializeOwned, F: DataFolder>(
    folder: &mut F,
    name: &str,
    title: &str,
) -> Result<Option<T>, F::Error> {
    let invalid =
        |error| BasicError::input(format!("{title}: {name} is not of `save_to_disk`: {error}"));
    Ok(text(folder, name)?.map(|text| serde_json::from_str(&text).map_err(invalid)).transpose()?)
}
