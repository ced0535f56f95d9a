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

/// Markdown files that describe a data set.
const OTHER_MARKDOWN: [&str; 3] = ["readme.md", "license.md", "licence.md"];

/// Returns the name of a file in lower case, without its folder and any `.gz` or `.zst`; `None` if it
/// has no rows, whatever its ending is.
fn bare_name(name: &str) -> Option<String> {
    let name = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
    let bare = name.strip_suffix(".gz").or_else(|| name.strip_suffix(".zst")).unwrap_or(&name);
    // Excel keeps `~$NAME` beside a workbook that is open.
    let is_other = OTHER_JSON.contains(&bare)
        || OTHER_MARKDOWN.contains(&bare)
        || name.starts_with('.')
        || name.starts_with("~$");
    (!is_other).then(|| bare.to_owned())
}

/// Returns the position of a file's ending in [`ENDINGS`].
fn ending(name: &str) -> Option<usize> {
    let name = bare_name(name)?;
    let (_, ending) = name.rsplit_once('.')?;
    ENDINGS.iter().position(|(known, _)| *known == ending)
}

/// Returns whether a file with this name is a text in Markdown, other than a README or a licence.
#[must_use]
pub fn is_markdown(name: &str) -> bool {
    bare_name(name).is_some_and(|name| name.rsplit_once('.').is_some_and(|(_, it)| it == "md"))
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
