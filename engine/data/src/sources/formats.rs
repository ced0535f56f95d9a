//! Formats of data files by their names.

/// Endings of data files with their format. Of formats with equally many files, the first is read.
const ENDINGS: [(&str, &str); 10] = [
    ("parquet", "parquet"),
    ("arrow", "arrow"),
    ("jsonl", "json"),
    ("json", "json"),
    ("csv", "csv"),
    ("tsv", "csv"),
    ("ndjson", "json"),
    ("feather", "arrow"),
    ("txt", "text"),
    ("xlsx", "workbook"),
];
/// Number of the first [`ENDINGS`] that are data for sure. The others can be notes beside the data.
const SURE: usize = 8;
/// JSON files that accompany data sets and contain no rows.
const OTHER_JSON: [&str; 5] =
    ["dataset_info.json", "dataset_infos.json", "dataset_dict.json", "state.json", "config.json"];

/// Returns the position of a file's ending in [`ENDINGS`]. `.gz` or `.zst` can follow it.
fn ending(name: &str) -> Option<usize> {
    let name = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
    let stem = name.strip_suffix(".gz").or_else(|| name.strip_suffix(".zst")).unwrap_or(&name);
    let (_, ending) = stem.rsplit_once('.')?;
    // Excel keeps `~$NAME` beside a workbook that is open.
    let is_other = OTHER_JSON.contains(&stem) || name.starts_with('.') || name.starts_with("~$");
    ENDINGS.iter().position(|(known, _)| *known == ending).filter(|_| !is_other)
}

/// Returns whether a file with this name contains rows.
#[must_use]
pub fn is_data_file(name: &str) -> bool {
    ending(name).is_some()
}

pub(super) fn endings() -> String {
    ENDINGS.map(|(ending, _)| format!(".{ending}")).join(", ")
}

/// Keeps the files of one format, that of the most frequent ending.
pub(super) fn of_one_format(mut names: Vec<String>) -> Vec<String> {
    let mut counts = [0_usize; ENDINGS.len()];
    names.iter().filter_map(|name| ending(name)).for_each(|at| counts[at] += 1);
    let found = (0..ENDINGS.len()).rev().filter(|at| counts[*at] > 0);
    let format = found.max_by_key(|at| (*at < SURE, counts[*at])).map(|at| ENDINGS[at].1);
    names.retain(|name| ending(name).map(|at| ENDINGS[at].1) == format);
    names
}
