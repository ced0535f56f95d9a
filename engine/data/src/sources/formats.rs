//! Formats of data files by their names.

use fleetune_spec::input_names::{bare_file_name, extension_of_rows};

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

/// Markdown files that describe a data set.
const OTHER_MARKDOWN: [&str; 3] = ["readme.md", "license.md", "licence.md"];

/// Returns the extension of a file; `None` if its name shows that it has no rows.
fn extension(name: &str) -> Option<String> {
    let bare = bare_file_name(name);
    // Excel keeps `~$NAME` beside a workbook that is open.
    let is_other = OTHER_JSON.contains(&bare.as_str())
        || OTHER_MARKDOWN.contains(&bare.as_str())
        || bare.starts_with('.')
        || bare.starts_with("~$");
    (!is_other).then(|| extension_of_rows(name))
}

/// Returns the position of a file's ending in [`ENDINGS`].
fn ending(name: &str) -> Option<usize> {
    let ending = extension(name)?;
    ENDINGS.iter().position(|(known, _)| *known == ending)
}

/// Returns whether a file with this name is a text in Markdown, other than a README or a licence.
#[must_use]
pub fn is_markdown(name: &str) -> bool {
    extension(name).is_some_and(|it| it == "md")
}

/// Returns the files of rows among `names`. Markdown counts only without any other, since it often
/// describes them.
pub(super) fn with_rows<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let (data, mut others): (Vec<_>, Vec<_>) = names.partition(|name| is_data_file(name));
    if !data.is_empty() {
        return data;
    }
    others.retain(|name| is_markdown(name));
    others
}

/// Returns whether a file with this name contains rows.
#[must_use]
pub fn is_data_file(name: &str) -> bool {
    ending(name).is_some()
}

pub(super) fn endings() -> String {
    ENDINGS.map(|(ending, _)| format!(".{ending}")).join(", ") + ", .md"
}

/// Keeps the files of one format, that of the most frequent ending. Markdown stays if it is alone.
pub(super) fn of_one_format(mut names: Vec<String>) -> Vec<String> {
    let mut counts = [0_usize; ENDINGS.len()];
    names.iter().filter_map(|name| ending(name)).for_each(|at| counts[at] += 1);
    let found = (0..ENDINGS.len()).rev().filter(|at| counts[*at] > 0);
    let format = found.max_by_key(|at| (*at < SURE, counts[*at])).map(|at| ENDINGS[at].1);
    names.retain(|name| ending(name).map(|at| ENDINGS[at].1) == format);
    names
}
