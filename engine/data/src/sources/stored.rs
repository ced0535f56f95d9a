//! Files of a split as the releases chose them, for runs that resume from their checkpoints.

use std::path::PathBuf;

use serde_json::Value;

use super::{DataFolder, card, is_data_file};

const SPLITS: [&[&str]; 3] = [
    &["train", "training"],
    &["validation", "valid", "val", "dev"],
    &["test", "testing", "eval", "evaluation"],
];

/// Returns the files that 7ebb097 and 1ada988 read for a split; none if they refused it. They read
/// the cards of the hub only, and ignored a slice of a file.
///
/// # Errors
/// Those of `folder`.
pub fn released_files<F: DataFolder>(
    folder: &mut F,
    reads_card: bool,
    config: Option<&str>,
    split: &str,
) -> Result<Vec<PathBuf>, F::Error> {
    let mut names = folder.names().to_vec();
    if !folder.is_one_split() {
        let is_newer = |name: &str| [".txt", ".xlsx", ".arrow"].iter().any(|it| name.contains(it));
        names.retain(|name| is_data_file(name) && !is_newer(name));
        let configs = if reads_card { card::configs(folder, "the data set")? } else { Vec::new() };
        names = match declared(&configs, config) {
            Some(data_files) => by_patterns(names, data_files, split),
            None => by_words(names, config, split),
        };
    }
    names.iter().map(|name| folder.path(name)).collect()
}

fn declared<'a>(configs: &'a [Value], config: Option<&str>) -> Option<&'a Value> {
    let declared: Vec<&Value> = configs.iter().filter(|it| !it["data_files"].is_null()).collect();
    let is_it = |it: &&&Value| match config {
        Some(config) => it["config_name"] == config,
        None => declared.len() == 1 || it["default"] == true || it["config_name"] == "default",
    };
    declared.iter().find(is_it).map(|it| &it["data_files"])
}

/// `*` crossed folders.
fn by_patterns(mut names: Vec<String>, data_files: &Value, split: &str) -> Vec<String> {
    fn list(value: &Value) -> &[Value] {
        value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
    }
    let own = list(data_files).iter().filter_map(|item| match item {
        Value::String(_) => (split == "train").then_some(item),
        _ => (item["split"] == split).then(|| &item["path"]),
    });
    let patterns = own.flat_map(list).filter_map(|it| glob::Pattern::new(it.as_str()?).ok());
    let patterns: Vec<_> = patterns.collect();
    names.retain(|name| patterns.iter().any(|pattern| pattern.matches(name)));
    names
}

/// Every path with a word of the split belonged to it.
fn by_words(mut names: Vec<String>, config: Option<&str>, split: &str) -> Vec<String> {
    let has = |name: &str, words: &[&str]| {
        let mut own = name.split(|c: char| !c.is_alphanumeric());
        own.any(|own| words.iter().any(|word| word.eq_ignore_ascii_case(own)))
    };
    if let Some(config) = config {
        names.retain(|name| name.split('/').any(|part| part == config) || has(name, &[config]));
    }
    if split != "train" || names.iter().any(|name| has(name, &SPLITS.concat())) {
        let own = [split];
        let words = SPLITS.into_iter().find(|words| words.contains(&split)).unwrap_or(&own);
        names.retain(|name| has(name, words));
    }
    names
}
