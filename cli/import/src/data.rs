//! Reading of local data files while a config is translated: number of rows and columns. It only
//! refines a translation, so faults of a file are left to the reader that trains on it.

use std::path::{Path, PathBuf};

use fleetune_data::read_text;
use serde_json::Value;

use super::sets::DataSet;

/// Maximum size of a file that is read to count its rows.
const BYTES_MAX: u64 = 256 << 20;

/// Returns the rows of a JSON or JSONL file. `None` for other or large files.
fn rows(path: &Path) -> Option<Vec<Value>> {
    if path.metadata().ok()?.len() > BYTES_MAX {
        return None;
    }
    let text = read_text(path, BYTES_MAX).ok()?;
    if text.trim_start().starts_with('[') {
        return serde_json::from_str(&text).ok();
    }
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    lines.map(|line| serde_json::from_str(line).ok().filter(Value::is_object)).collect()
}

/// Returns the number of rows of all data sets. `None` if one of them cannot be counted.
pub(super) fn count(folder: &Path, sets: &[DataSet]) -> Option<usize> {
    let one = |set: &DataSet| in_split(rows(&folder.join(&set.name))?.len(), set.split.as_deref());
    sets.iter().map(one).sum::<Option<usize>>().filter(|rows| *rows > 0)
}

/// Returns how many rows of a file a split has, if it is the whole file or its beginning.
fn in_split(rows: usize, split: Option<&str>) -> Option<usize> {
    let Some((_, slice)) = split.and_then(|split| split.split_once('[')) else { return Some(rows) };
    let end = slice.strip_prefix(':')?.strip_suffix(']')?;
    let end = match end.strip_suffix('%') {
        Some(percent) => (f64::from(percent.parse::<u8>().ok()?) * rows as f64 / 100.0)
            .round_ties_even() as usize,
        None => end.parse().ok()?,
    };
    Some(end.min(rows))
}

/// Returns the columns of the first row of a data set, as far as they can be read.
pub(super) fn columns(folder: &Path, set: &DataSet) -> Vec<String> {
    let first = first_row(&folder.join(&set.name)).map(|(_, row)| row);
    first.iter().filter_map(Value::as_object).flat_map(|row| row.keys().cloned()).collect()
}

/// Returns the first file of a data set and its first row, if they can be read.
pub(super) fn first_row(path: &Path) -> Option<(PathBuf, Value)> {
    let file = fleetune_data::files_of(path, None, "train").ok()?.into_iter().next()?;
    let row = rows(&file)?.into_iter().next()?;
    Some((file, row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_does_not_hide_the_rows() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "\u{FEFF}{\"text\": \"a\"}\n").unwrap();
        assert_eq!(rows(file.path()).unwrap().len(), 1);
    }

    #[test]
    fn slices_are_counted_as_datasets_does() {
        for (split, expected) in [
            ("train", Some(50)),
            ("train[:7]", Some(7)),
            ("train[:70]", Some(50)),
            ("train[:5%]", Some(2)),
            ("train[:7%]", Some(4)),
            ("train[5:]", None),
            ("train[:5]+train[:5]", None),
        ] {
            assert_eq!(in_split(50, Some(split)), expected, "{split}");
        }
    }
}
