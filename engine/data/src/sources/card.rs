//! Configurations that the card of a data set declares: `configs` at the top of its `README.md`.

use fleetune_spec::recipe::read_values;
use serde_json::Value;

use super::folder::{DataFolder, text};
use super::formats::{is_data_file, of_one_format, with_rows};
use super::splits::{Splits, has_word, is_visible};
use crate::BasicError;

/// Keys of a configuration that choose files, or that do not change its rows. Separators are found
/// in the files.
const KNOWN_KEYS: [&str; 9] = [
    "config_name",
    "data_files",
    "data_dir",
    "default",
    "description",
    "version",
    "features",
    "sep",
    "delimiter",
];

/// Returns the `configs` of `.huggingface.yaml` or else of the card; none if neither has any.
pub(super) fn configs<F: DataFolder>(folder: &mut F, title: &str) -> Result<Vec<Value>, F::Error> {
    let Value::Array(configs) = section(folder, title, "configs")? else { return Ok(Vec::new()) };
    // Old cards list the bare names of configurations.
    Ok(configs.into_iter().filter(Value::is_object).collect())
}

/// Returns the `features` that the card declares for the configuration `wanted`, or null.
pub(super) fn features<F: DataFolder>(
    folder: &mut F,
    title: &str,
    wanted: Option<&str>,
) -> Result<Value, F::Error> {
    let default = choose(&configs(folder, title)?, None).ok().map(name_of);
    let mut info = section(folder, title, "dataset_info")?;
    if let Value::Array(all) = &info {
        info = choose(all, wanted.or(default.as_deref())).cloned().unwrap_or_default();
    }
    Ok(info["features"].clone())
}

/// Returns a key of `.huggingface.yaml` or else of the card, or null.
fn section<F: DataFolder>(folder: &mut F, title: &str, key: &str) -> Result<Value, F::Error> {
    for name in [".huggingface.yaml", "README.md"] {
        let Some(text) = text(folder, name)? else { continue };
        let yaml = if name == "README.md" { front_matter(&text) } else { text };
        if yaml.contains(key) {
            let invalid = |error| BasicError::input(format!("{title}: {name}: {error}"));
            let value = read_values(&only(key, &yaml)).map_err(invalid)?[key].clone();
            if !value.is_null() {
                return Ok(value);
            }
        }
    }
    Ok(Value::Null)
}

/// Returns the lines between the first two lines of `---`.
fn front_matter(text: &str) -> String {
    let mut lines = text.trim_start_matches('\u{feff}').trim_start().lines();
    if lines.next().is_none_or(|line| line.trim_end() != "---") {
        return String::new();
    }
    lines.take_while(|line| line.trim_end() != "---").flat_map(|line| [line, "\n"]).collect()
}

/// Cuts YAML down to one key, because `dataset_info` can have megabytes.
fn only(key: &str, yaml: &str) -> String {
    let start = format!("{key}:");
    let mut lines = yaml.lines().skip_while(|line| !line.starts_with(&start));
    let Some(first) = lines.next() else { return yaml.to_owned() };
    let rest = lines.take_while(|line| !line.starts_with(|c: char| c.is_alphabetic()));
    [first].into_iter().chain(rest).flat_map(|line| [line, "\n"]).collect()
}

/// Returns the splits of the configuration `wanted`, or of the default one.
pub(super) fn splits(
    configs: &[Value],
    names: &[String],
    wanted: Option<&str>,
    notes: &mut Vec<String>,
) -> Result<Splits, String> {
    if configs.is_empty() {
        return without_card(names, wanted);
    }
    let config = choose(configs, wanted)?;
    let keys = config.as_object().into_iter().flatten().map(|(key, _)| key.as_str());
    for key in keys.filter(|key| !KNOWN_KEYS.contains(key)) {
        notes.push(format!(
            "the card's `{key}` is ignored, so rows can differ from those of `datasets`"
        ));
    }
    let folder = config["data_dir"].as_str().map(plain).unwrap_or_default();
    let prefix = if folder.is_empty() { folder } else { format!("{folder}/") };
    if config["data_files"].is_null() {
        return Splits::by_paths(names, &prefix);
    }
    let mut splits = Vec::new();
    for (split, patterns) in patterns(&config["data_files"])? {
        let mut files = Vec::new();
        for pattern in patterns {
            let path = plain(&format!("{prefix}{pattern}"));
            if !pattern.contains(['*', '?', '[']) && !names.contains(&path) {
                return Err(format!("the card names {path}, which is missing"));
            }
            files.extend(matching(
                names,
                &plain(&format!("{}{pattern}", glob::Pattern::escape(&prefix))),
            )?);
        }
        splits.push((split, of_one_format(files)));
    }
    Ok(Splits::declared(splits))
}

/// Without a card, a configuration is a folder or a word in the paths.
fn without_card(names: &[String], wanted: Option<&str>) -> Result<Splits, String> {
    let Some(config) = wanted else { return Splits::by_paths(names, "") };
    let prefix = format!("{config}/");
    if names.iter().any(|name| name.starts_with(&prefix) && is_data_file(name)) {
        return Splits::by_paths(names, &prefix);
    }
    let own: Vec<String> = names.iter().filter(|name| has_word(name, config)).cloned().collect();
    match (own.is_empty(), config) {
        (false, _) => Splits::by_paths(&own, ""),
        (true, "default") => Splits::by_paths(names, ""),
        (true, _) => {
            Err(format!("`dataset_config` is `{config}`, and no card or path has that name"))
        }
    }
}

fn name_of(config: &Value) -> String {
    match &config["config_name"] {
        Value::String(name) => name.clone(),
        Value::Null => "default".into(),
        // YAML reads `2024` as a number.
        other => other.to_string(),
    }
}

fn choose<'a>(configs: &'a [Value], wanted: Option<&str>) -> Result<&'a Value, String> {
    let is_it = |config: &&Value| match wanted {
        Some(wanted) => name_of(config) == wanted,
        None => configs.len() == 1 || config["default"] == true || name_of(config) == "default",
    };
    configs.iter().find(is_it).ok_or_else(|| {
        let names: Vec<String> = configs.iter().take(30).map(name_of).collect();
        let names = format!("{}{}", names.join(", "), if configs.len() > 30 { ", …" } else { "" });
        match wanted {
            Some(wanted) => format!("`dataset_config` is `{wanted}`, expected one of {names}"),
            None => format!("it has several configurations: {names}; name one as `dataset_config`"),
        }
    })
}

/// Returns the patterns of each split. `data_files` is one pattern or a list of patterns, all for
/// `train`, or a list of `split` and `path`.
fn patterns(data_files: &Value) -> Result<Vec<(String, Vec<String>)>, String> {
    let invalid = || "the card's `data_files` is neither patterns nor a list of `split` and `path`";
    let texts = |value: &Value| -> Result<Vec<String>, String> {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        items.iter().map(|item| Ok(item.as_str().ok_or_else(invalid)?.to_owned())).collect()
    };
    let split = |item: &Value| Ok((texts(&item["split"])?.concat(), texts(&item["path"])?));
    match data_files.as_array().filter(|items| items.iter().any(Value::is_object)) {
        Some(items) => items.iter().map(split).collect(),
        None => Ok(vec![("train".into(), texts(data_files)?)]),
    }
}

/// Removes `./` and empty parts from a path.
fn plain(path: &str) -> String {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).collect::<Vec<_>>().join("/")
}

/// Returns the files of rows that match. `*` stays within a folder, and `**` crosses folders.
pub(super) fn matching(names: &[String], pattern: &str) -> Result<Vec<String>, String> {
    let glob = glob::Pattern::new(pattern)
        .map_err(|error| format!("`{pattern}` is no pattern: {}", error.msg))?;
    let options =
        glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
    let matches = |name: &&str| {
        (is_visible(name) || !is_visible(pattern)) && glob.matches_with(name, options)
    };
    let found = with_rows(names.iter().map(String::as_str).filter(matches));
    Ok(found.into_iter().map(str::to_owned).collect())
}
